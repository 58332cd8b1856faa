package store

// Held is the earlier name of HasManifest.
//
// Deprecated: use HasManifest.
const Held = HasManifest
