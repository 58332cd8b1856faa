package main

import "strings"

// urgentFromText reads the message of an agent of release 0.3.0, which does not set the field.
func urgentFromText(message string) bool { return strings.Contains(message, "it is urgent until ") }
