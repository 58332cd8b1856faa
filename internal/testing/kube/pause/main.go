// Command pause waits for a signal to end. It holds the namespaces of a pod, and serves as a workload.
// With a duration as its argument, it crashes after that time.
package main

import (
	"os"
	"os/signal"
	"syscall"
	"time"
)

func main() {
	if len(os.Args) > 1 {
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
