package plan

// AlwaysSkipsOffline reports whether the file tells a wave to skip offline groups, even if that leaves no canary.
func (w Wave) AlwaysSkipsOffline() bool { return w.onOfflineSet && w.OnOffline == "skip" }
