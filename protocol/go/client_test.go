package trine

import (
	"context"
	"crypto/sha256"
	"errors"
	"fmt"
	"math/rand/v2"
	"net"
	"net/http"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"trine.example/trine/internal/wire"
)

func TestABadSettingGetsAClearError(t *testing.T) {
	b := setUp(t)
	for _, config := range []Config{{URLs: []string{"localhost:8000"}}, {URLs: []string{nodeURL, ""}}, {Token: "a\nb"}, {Timeout: -1}, {NearBytes: -2}} {
		b.is(errorOf(NewClient(config)), ErrInvalidArgument)
	}
	must(b.connect(Config{URLs: []string{" " + nodeURL + "/"}}).Cache.Get(b.ctx, b.name))
	for _, wrong := range []string{nodeURL + "/v1", strings.Replace(nodeURL, "http", "https", 1)} {
		err := errorOf(b.connect(Config{URLs: []string{wrong}}).Cache.Get(b.ctx, b.name))
		b.equal(hasOutcome(err, Refused), true)
	}
	for _, route := range []string{"queue/misspelled", "/v1/queue/send"} {
		err := b.Do(b.ctx, route, fields{}, nil)
		b.equal(hasOutcome(err, Refused), true)
		b.has(err.Error(), "check the route")
	}
	b.is(errorOf(b.Cache.Get(b.ctx, "\xff")), ErrInvalidArgument)
	b.is(errorOf(b.Cache.Put(b.ctx, b.name, nil, &WriteOpts{TTL: -1})), ErrInvalidArgument)
	b.is(errorOf(b.Lock(b.ctx, b.name, &LockOpts{Lease: 10})), ErrInvalidArgument)
	b.is(errorOf(Task[func(), int]{Name: "task"}.Send(b.ctx, b.Client, nil, nil)), ErrInvalidArgument)

	run := func(config WorkerConfig, tasks ...Task[int, int]) error {
		worker := NewWorker(b.Client, config)
		for _, task := range tasks {
			task.Handle(worker, func(context.Context, *Job[int]) (int, error) { return 0, nil })
		}
		return worker.Run(b.ctx)
	}
	task := Task[int, int]{Name: "task", Queue: b.name}
	b.is(run(WorkerConfig{}), ErrInvalidArgument)
	b.is(run(WorkerConfig{}, task, task), ErrInvalidArgument)
	b.is(run(WorkerConfig{Concurrency: -1}, task), ErrInvalidArgument)
	b.is(run(WorkerConfig{Visibility: 30}, task), ErrInvalidArgument)
	b.is(run(WorkerConfig{}, Task[int, int]{Name: "task", BackOff: BackOff{Max: time.Hour}}), ErrInvalidArgument)
}

func TestALongWaitLeavesASilentNode(t *testing.T) {
	b := setUp(t)
	client := b.connect(Config{URLs: []string{b.frozen(), nodeURL}})
	// Only the probe can end this try within the test's patience.
	b.ok(client.do(b.ctx, call{request: wire.CacheGet{Key: b.name}, wait: time.Hour}, nil))
}

func TestAnErrorSaysWhetherTheCallMayHaveWorked(t *testing.T) {
	b := setUp(t)
	config := Config{URLs: []string{b.standIn(func(http.ResponseWriter, *http.Request, http.Handler) { panic(http.ErrAbortHandler) })}}
	b.equal(hasOutcome(errorOf(b.connect(config).Cache.Add(b.ctx, b.name, 1, nil)), Unknown), true)
	closed := must(net.Listen("tcp", "127.0.0.1:0"))
	closed.Close()
	config = Config{URLs: []string{"http://" + closed.Addr().String()}, Timeout: 100 * time.Millisecond}
	err := errorOf(b.connect(config).Cache.Add(b.ctx, b.name, 1, nil))
	b.equal(hasOutcome(err, NotDone), true)
	b.is(err, context.DeadlineExceeded)
}

// guardedNode starts a node with TLS and permissions. Its own loopback address keeps its ports free.
func (b *bench) guardedNode(access string) (address, folder string) {
	folder, host := b.TempDir(), fmt.Sprintf("127.%d.%d.%d", 1+rand.N(254), rand.N(256), 1+rand.N(254))
	b.ok(os.WriteFile(filepath.Join(folder, "access.toml"), []byte(access), 0o600))
	command := func(arguments string) *exec.Cmd {
		command := exec.Command(program, strings.Fields(strings.ReplaceAll(arguments, "HOST", host))...)
		command.Dir, command.Env = folder, []string{}
		return command
	}
	for _, arguments := range []string{"cert authority", "cert node node1 --host HOST", "cert client admin"} {
		b.ok(command(arguments).Run())
	}
	node := command(`serve --node node1 --member node1,HOST:3401,HOST:3402,HOST:3403 --cluster-id 90 --groups 1 --data-dir data
		--memory-mb 64 --memory-reserve 0 --access access.toml --tls-dir node1.pem --tls-http demand --until-stdin-closes`)
	input := must(node.StdinPipe())
	b.ok(node.Start())
	b.Cleanup(func() {
		input.Close()
		_ = node.Wait()
	})
	return "https://" + host + ":3403", folder
}

func TestAWorkerNeedsOnlyTheCAAndQueueTake(t *testing.T) {
	b := setUp(t)
	address, folder := b.guardedNode(fmt.Sprintf(`mode = "enforce"
		identity.admin.may = ["queue:* *", "cache:* *"]
		identity.worker = {tokens = ["sha256:%x"], may = ["queue:take *"]}`, sha256.Sum256([]byte("secret"))))
	urls, own := []string{address}, filepath.Join(folder, "admin.pem")
	b.Client = b.connect(Config{URLs: urls, TLS: must(LoadTLS(own))})
	task := Task[string, int]{Name: "task", Queue: b.name, MaxAttempts: 2, BackOff: BackOff{First: time.Millisecond}}
	passing, failing := must(task.Send(b.ctx, b.Client, "", nil)), must(task.Send(b.ctx, b.Client, "down", nil))
	b.has(errorOf(b.connect(Config{URLs: urls}).Cache.Get(b.ctx, b.name)).Error(), "certificate")

	ca := string(must(os.ReadFile(own)))
	ca = ca[strings.LastIndex(ca, "-----BEGIN CERTIFICATE"):]
	ca, _, _ = strings.Cut(ca, "-----BEGIN PRIVATE")
	b.ok(os.WriteFile(filepath.Join(folder, "ca.crt"), []byte(ca), 0o600))
	worker := NewWorker(b.connect(Config{URLs: urls, TLS: must(LoadTLS(folder)), Token: "secret"}), WorkerConfig{})
	handle := func(ctx context.Context, job *Job[string]) (int, error) {
		if job.Args != "" {
			return 0, errors.New(job.Args)
		}
		return Step(ctx, "one", func(context.Context) (int, error) { return 1, nil })
	}
	task.Handle(worker, handle)
	b.start(worker)
	b.reach(passing, StateGone)
	b.equal(b.reach(failing, StateDead).Reason, "down")
}
