// Package client connects fanoutctl to a group of agents, and explains errors to the user.
//
// Without TLS, nothing is sent to other machines. The client then rejects addresses that are not loopback
// addresses, and checks the address again after it has connected.
//
// # Failover
//
// A client has a list of the group's members: first the configured addresses in their order, and then the
// addresses that it has learned from the group. With one address, it just calls that agent. With several, it
// works as follows.
//
//   - Before the first call, it probes the members: it asks each whether it is ready to answer for the group.
//     Each member has a head start over the next. The first ready member becomes the current member, and gets
//     all calls (choose.go).
//   - It keeps probing the current member, since a machine that loses its power closes no connection. If that
//     member is silent or has lost its leader, and another member is ready, the other member becomes current.
//   - After a call has failed with UNAVAILABLE, it chooses a member again, and repeats the call if that is safe
//     (failover.go). A member may die after it has acted and before it has answered, so repeat.go decides for
//     each method whether it is safe.
//
// The client stores nothing on disk. It reports the members to Config.Learn, so that its caller can store them.
package client
