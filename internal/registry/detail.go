package registry

import (
	"encoding/json"
	"regexp"
	"strconv"
	"syscall"
)

// diskFullPattern matches the messages with which a file system, MinIO or a database behind a registry reports
// a full disk.
var diskFullPattern = regexp.MustCompile(
	`(?i)no space left on device|disk quota exceeded|StorageFull|minimum free drive threshold`)

// detailText extracts a message from the "detail" field of a registry's error response. It returns "" if the
// field contains no message.
//
// When its storage fails, the distribution registry returns the code UNKNOWN with a fixed message, and puts
// the real error into the detail. The detail is then a string, the error of a storage driver, or the fields of
// a Go error with the system's error number. These forms may be nested. For example, the detail
// {"Enclosed": {"Op": "write", "Err": 28}} gives "write: no space left on device".
func detailText(detail json.RawMessage) string {
	var text string
	if json.Unmarshal(detail, &text) == nil {
		return text
	}

	var fields struct {
		// A storage driver wraps its error in Detail (version 3 of the registry) or in Enclosed (version 2.8).
		Detail, Enclosed json.RawMessage
		// Op and Err are the fields of a Go error such as os.PathError. Err is an error number or a nested
		// error.
		Op  string
		Err json.RawMessage
	}
	if json.Unmarshal(detail, &fields) != nil {
		return "" // This also ends the recursion, because an absent field is not valid JSON.
	}

	if wrapped := detailText(fields.Detail); wrapped != "" {
		return wrapped
	}
	if wrapped := detailText(fields.Enclosed); wrapped != "" {
		return wrapped
	}
	if errno, err := strconv.ParseUint(string(fields.Err), 10, 16); err == nil && errno > 0 {
		return fields.Op + ": " + syscall.Errno(errno).Error()
	}
	return detailText(fields.Err)
}
