// Package join brings new sites and users into a fabric. It implements join tokens, the signed requests for
// certificates, and the generation of the configuration with which a new agent starts.
//
// A join token is a secret from which a key pair is derived. The site signs its request with the private key,
// and headquarters stores only the public key. So neither an agent that forwards the request, nor somebody who
// reads headquarters' disk, can use the token.
package join
