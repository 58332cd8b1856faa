// Package transfer moves blobs between agents, in pieces, over gRPC.
//
// [Server] answers other agents. It sends a blob from the spool (the agent's disk cache), from the site's own
// registry, or from a fetch that is still running. [Fetcher] requests blobs from other agents. It runs one fetch per
// digest, called a flight, which all callers share. A flight writes the pieces to the spool. When a link breaks, it
// continues with the missing pieces, from another source if necessary.
//
// The package does not decide which blobs are needed, which sites to ask or who may read what. Functions in
// [FetcherConfig] and [ServerConfig] decide that. It does not retry forever: a flight that makes no progress in several
// rounds over its sources ends with an error, and the caller's work queue retries. It uses the registry only through
// [Local].
//
// Everything exported is safe for concurrent use. Flights are goroutines of [Fetcher.Run] and end with it;
// the spool keeps their pieces.
//
// Invariants:
//
//   - Nothing is committed before the spool has verified the digest of the whole blob. The offset, length and
//     CRC-32C of each message are checked before its bytes are written.
//   - A flight fetches from one source at a time, over several streams.
//   - The members of a group cannot wait for each other in a circle. A member serves another member only complete
//     content, or content of a flight that is not itself fetching from a member. A flight records that it fetches
//     from a member before it asks one. So a member may safely wait for as long as a queue, a limit or a link takes.
//   - Ranges are requested in order, so that a site can follow its source closely. From outside the group, a site
//     requests only as much as the link carries in a short time. Under a rate limit, it sends a request only when
//     the limit has allowed the bytes of all earlier requests.
//   - Once a blob has a slot (the number of running flights is limited) and space in the spool, it waits only in the
//     scheduler of the link, in the order of its [Rank].
package transfer
