package trine

import (
	"bytes"
	"fmt"
	"log/slog"
	"net/http"
	"strings"
	"sync/atomic"
	"testing"
)

func TestALongPollThatARestartEndsIsNoOutage(t *testing.T) {
	for code, isOutage := range map[string]bool{"ShuttingDown": false, "NoLeader": true} {
		t.Run(code, func(t *testing.T) {
			b := setUp(t)
			var tries atomic.Int64
			client := b.through(func(w http.ResponseWriter, r *http.Request, node http.Handler) {
				if r.URL.Path == "/healthz" || tries.Add(1) > 2 {
					node.ServeHTTP(w, r)
					return
				}
				peek(r)
				if tries.Load() == 2 {
					sleep(b.ctx, failoverTime)
				}
				w.WriteHeader(http.StatusServiceUnavailable)
				fmt.Fprintf(w, `{"code": %q, "outcome": "not_done"}`, code)
			})
			var log bytes.Buffer
			client.config.Logger = slog.New(slog.NewTextHandler(&log, nil))
			b.ok(client.do(b.ctx, call{route: "cache/get", request: fields{"key": b.name}, wait: patience, retryForever: true}, nil))
			b.equal(strings.Contains(log.String(), "no node serves"), isOutage)
		})
	}
}
