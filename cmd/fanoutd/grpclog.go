package main

import (
	"fmt"
	"log/slog"
	"strings"
)

// grpcLogger is a grpclog.LoggerV2 that writes to slog. It discards gRPC's informational messages, and logs
// all others at debug level, because the callers of gRPC log the errors that matter together with the site.
type grpcLogger struct{ log *slog.Logger }

func (l grpcLogger) write(severity string, text string) {
	l.log.Debug("grpc", "part", "grpc", "severity", severity, "text", strings.TrimSpace(text))
}

func (l grpcLogger) Info(...any)          {}
func (l grpcLogger) Infoln(...any)        {}
func (l grpcLogger) Infof(string, ...any) {}
func (l grpcLogger) V(int) bool           { return false }

func (l grpcLogger) Warning(args ...any)   { l.write("warning", fmt.Sprint(args...)) }
func (l grpcLogger) Warningln(args ...any) { l.write("warning", fmt.Sprintln(args...)) }
func (l grpcLogger) Error(args ...any)     { l.write("error", fmt.Sprint(args...)) }
func (l grpcLogger) Errorln(args ...any)   { l.write("error", fmt.Sprintln(args...)) }
func (l grpcLogger) Fatal(args ...any)     { l.write("fatal", fmt.Sprint(args...)) }
func (l grpcLogger) Fatalln(args ...any)   { l.write("fatal", fmt.Sprintln(args...)) }

func (l grpcLogger) Warningf(f string, args ...any) { l.write("warning", fmt.Sprintf(f, args...)) }
func (l grpcLogger) Errorf(f string, args ...any)   { l.write("error", fmt.Sprintf(f, args...)) }
func (l grpcLogger) Fatalf(f string, args ...any)   { l.write("fatal", fmt.Sprintf(f, args...)) }
