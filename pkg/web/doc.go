// Package web serves the web page and its JSON API on the address in http.listen. GET / returns the page,
// GET /api/v1/… returns the documents that fanoutctl prints with -o json, and GET /api/v1/watch sends their
// changes as server-sent events.
//
// The package is independent of the agent, so that "fanoutctl ui" can serve the page, too. It reads all data
// through the interface Fabric, which answers like the agent's AdminService. It makes the calls behind the
// buttons through the interface Changes of the Reader, who is the person that uses the page.
//
// The files of the page are embedded from the directory assets. The page loads nothing from other hosts, and its
// scripts never insert text as HTML.
//
// A watcher is a client of /api/v1/watch. Each watched document is requested once for all its watchers, and kept
// in a feed. The feed stores the latest document in parts, each with the number of its last change. A watcher
// stores only the number of the last change that it received. So a slow watcher needs no queue, and misses only
// the parts that were replaced in the meantime. A watcher that doesn't read for Config.WriteTimeout is
// disconnected, and the page then reconnects automatically.
//
// A Server is safe for concurrent use.
package web
