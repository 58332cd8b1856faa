package main

import "strings"

// isUrgentMessage reads the message of an agent of release 0.3.0, which does not set the field.
func isUrgentMessage(message string) bool { return strings.Contains(message, "it is urgent until ") }
