package embedded

import (
	"fmt"
	"net/http"
	"strings"
)

// resolvesAtMirror reports whether containerd has sent the request, directly and not through a proxy, to
// resolve a tag of another registry at this mirror. Docker also counts if it uses containerd's image store.
func resolvesAtMirror(r *http.Request) bool {
	header := r.Header
	accept := header.Get("Accept")
	userAgent := r.UserAgent()

	isDocker := strings.HasPrefix(userAgent, "docker/") && strings.Contains(userAgent, " containerd-client/")
	usesContainerd := isDocker || strings.HasPrefix(userAgent, "containerd/")
	// containerd names the original registry in the parameter ns when it asks a mirror.
	asksMirror := r.Method == http.MethodHead && r.URL.Query().Has("ns")
	// A pull accepts both manifests and indexes. The check before a push accepts only the one type that is
	// pushed.
	isPull := strings.Contains(accept, "oci.image.manifest") && strings.Contains(accept, "oci.image.index")
	// A proxy adds at least one of these headers.
	isDirect := header.Get("Via")+header.Get("Forwarded")+header.Get("X-Forwarded-For")+header.Get("X-Forwarded-Proto") == ""
	return usesContainerd && asksMirror && isPull && isDirect
}

// writeStatusLine responds with status 409, and with reason as the text of the status line. After a failed
// HEAD request, containerd prints only the status line. For status 404 it does not even print that line, so
// another status is needed. writeStatusLine returns false if it cannot take over the connection.
func writeStatusLine(w http.ResponseWriter, reason string) (written bool) {
	// net/http itself writes only the standard texts in a status line.
	conn, _, err := http.NewResponseController(w).Hijack()
	if err != nil {
		return false
	}
	defer conn.Close()

	// The status line must be a single line, so all white space in reason becomes single spaces.
	_, _ = fmt.Fprintf(conn, "HTTP/1.1 %d %s\r\nConnection: close\r\nContent-Length: 0\r\n\r\n",
		http.StatusConflict, strings.Join(strings.Fields(reason), " "))
	return true
}
