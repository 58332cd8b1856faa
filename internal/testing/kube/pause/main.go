// Command pause waits for a signal to end. It holds the namespaces of a pod, and serves as a workload.
// With a duration as its argument, it crashes after that time. With "done", it ends at once, as a migration does.
// With "serve ADDRESS", it plays a database, and with "need ADDRESS", it crashes unless it is connected to one.
// With "answer ADDRESS STATUS", it answers each HTTP request with that status.
package main

import (
	"io"
	"net"
	"net/http"
	"os"
	"os/signal"
	"strconv"
	"syscall"
	"time"
)

func main() {
	switch {
	case len(os.Args) == 1:
	case os.Args[1] == "done":
		return
	case os.Args[1] == "serve":
		go serve(os.Args[2])
	case os.Args[1] == "need":
		go need(os.Args[2])
	case os.Args[1] == "answer":
		go answer(os.Args[2], os.Args[3])
	default:
		life, err := time.ParseDuration(os.Args[1])
		if err != nil {
			panic(err)
		}
		time.AfterFunc(life, func() { os.Exit(1) })
	}
	stop := make(chan os.Signal, 1)
	signal.Notify(stop, syscall.SIGTERM, os.Interrupt)
	<-stop
}

func serve(address string) {
	listener, err := net.Listen("tcp", address)
	if err != nil {
		panic(err)
	}
	for {
		conn, err := listener.Accept()
		if err != nil {
			panic(err)
		}
		go awaitEnd(conn)
	}
}

func need(address string) {
	if conn, err := net.DialTimeout("tcp", address, 2*time.Second); err == nil {
		awaitEnd(conn)
	}
	os.Exit(1)
}

func answer(address, status string) {
	code, err := strconv.Atoi(status)
	if err != nil {
		panic(err)
	}

	handler := func(w http.ResponseWriter, _ *http.Request) { w.WriteHeader(code) }
	panic(http.ListenAndServe(address, http.HandlerFunc(handler)))
}

func awaitEnd(conn net.Conn) {
	_, _ = io.Copy(io.Discard, conn)
	conn.Close()
}
