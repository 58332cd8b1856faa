// Package client connects fanoutctl to a group of agents, and explains errors to the user.
//
// Without TLS, nothing is sent to other machines. The client rejects addresses that are not loopback
// addresses, and checks the address again after it has connected.
//
// # Failover
//
// A client has a list of members: the configured addresses in their order, and then those that it has learned from
// the group. With one address, it just calls that agent. With several, it works as follows.
//
//   - Before the first call, it asks the members whether they can answer for the group. Each has a head start over
//     the next. The first that can becomes the current member, and gets all calls (choose.go).
//   - It keeps asking the current member, since a machine that loses its power closes no connection. If that member is
//     silent or has lost its leader, and another one is ready, the other one becomes current.
//   - After a call has failed with UNAVAILABLE, it chooses again, and repeats the call if that is safe (failover.go).
//     A member may die after it has acted and before it has answered, so repeat.go decides that for each method.
//
// The client stores nothing. It reports the members to Config.Learn, and its caller may remember them.
package client
