// Package peerid declares the error for a peer whose certificate names no site and no user.
//
// pkg/identity returns this error and exports it. It is declared here so that the libraries below pkg can
// recognize it.
package peerid

import "errors"

// ErrInvalid means that a name is not the SPIFFE ID of a site or a user.
var ErrInvalid = errors.New("not the identity of a site or user")
