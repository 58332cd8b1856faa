// Package identity identifies agents and people, and authenticates them with TLS.
//
// An identity is a SPIFFE ID, which is the certificate's only URI name:
//
//	spiffe://<trust domain>/group/<path…>/site/<name>   an agent
//	spiffe://<trust domain>/user/<name>                 a person
//	spiffe://<trust domain>/group/<path…>/user/<name>   a person of one group
//
// A Source holds the files of one identity and builds TLS configurations from them. It reads the files again
// when they change, so the tool that writes them (SPIRE, cert-manager, Vault, fanoutctl ca) does not have to
// notify it. InitCA and Issue are for installations without such a tool. In this package, "authority" means a
// certificate authority (CA).
//
// The package only authenticates. The callers of PeerID authorize, for example by allowing a site to attach
// only as a member of its own group. Host names are not used: a peer is trusted because of its SPIFFE ID and
// the authority that signed it.
//
// All methods of Source are safe for concurrent use. The package starts no goroutines.
//
// Invariant: a Source always holds a certificate, a key and authorities that were read together, that match,
// and that were valid when they were read. A certificate that renews itself may already have expired then.
// If the files change and do not meet these conditions, the Source keeps using the last valid ones.
package identity
