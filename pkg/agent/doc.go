// Package agent runs a fanout agent. It creates the parts of the agent, which are the packages below internal,
// connects them, and starts and stops them. It also contains the listeners, the health checks and the metrics.
//
// An agent keeps the registry of its site equal to the catalog, which lists the wanted image of each ref (a
// repository and a tag). A single control loop both publishes and delivers. For each ref, it compares the
// catalog, the registry, and the last action of this site (see pkg/reconcile), and then removes the difference.
// Catalog changes, webhooks and the sweep (a regular scan of the registry) only add refs to the work queue, so
// nothing depends on any of these signals arriving exactly once.
//
// The agent maintains these invariants:
//   - At most one worker handles a ref at a time, so that its tag changes in the order of revisions.
//   - A tag is put only after the registry has accepted all content of the image, and after the intent to put
//     the tag was stored.
//   - Up to the revision that a site reports, each ref is either delivered or listed as pending. A ref is also
//     listed if a user has changed it in the registry and the settings leave that change in place.
package agent
