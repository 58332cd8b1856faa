// Package web serves the web page on http.listen and its JSON API. GET / is the page, GET /api/v1/… returns
// the documents that fanoutctl prints with -o json, and GET /api/v1/watch sends changes as server-sent
// events.
//
// The package is independent of the agent, so that "fanoutctl ui" can serve it, too: a Fabric answers like the
// agent's AdminService, and the Changes of a Reader makes the calls behind the buttons.
// The files of the page are embedded from assets. The page loads nothing from other hosts, and its scripts
// never insert text as HTML.
//
// Each watched document is requested once for all watchers. A feed stores the latest document in numbered
// parts, and a watcher only stores the number of the last part that it received. So a slow watcher needs no
// memory, and misses only parts that were replaced in the meantime. A watcher that doesn't read for
// WriteTimeout is disconnected; the page reconnects automatically.
//
// A Server is safe for concurrent use.
package web
