package trine

import (
	"bufio"
	"cmp"
	"context"
	"database/sql"
	"encoding/json"
	"errors"
	"os"
	"os/exec"
	"slices"
	"strings"
	"testing"
	"time"
)

var _ Tx = (*sql.Tx)(nil)

// withRelay starts Postgres and the real relay. Its function executes a statement, and has the number of its rows.
func (b *bench) withRelay() func(context.Context, string, ...any) (string, error) {
	python := cmp.Or(os.Getenv("TRINE_TEST_PYTHON"), "../../target/python/bin/python3")
	command := exec.Command(python, "-B", "-m", "tests.outbox.statements")
	var log strings.Builder
	command.Dir, command.Stderr = "../python", &log
	// The relay shares the log, and would keep Wait from returning if it outlived its parent.
	command.WaitDelay = patience
	// Postgres may run as another user, who can enter only the default folder for temporary files.
	command.Env = append(os.Environ(), "PYTHONPATH=src", "TRINE_ENDPOINTS="+nodeEndpoint, "TMPDIR=")
	input, output := must(command.StdinPipe()), bufio.NewScanner(must(command.StdoutPipe()))
	b.ok(command.Start())
	b.Cleanup(func() {
		input.Close()
		_ = command.Wait()
		if b.Failed() {
			b.Logf("the log of the relay:\n%s", &log)
		}
	})
	return func(_ context.Context, statement string, parameters ...any) (string, error) {
		if json.NewEncoder(input).Encode([]any{statement, parameters}) != nil || !output.Scan() {
			return "", errors.New("the statement has failed")
		}
		return output.Text(), nil
	}
}

func TestTheRelayMakesAJobOfACommittedRowAndNoneOfARolledBackOne(t *testing.T) {
	b := setUpLong(t)
	execute := b.withRelay()
	tx := TxOf(execute)
	started := make(chan *Job[greeting], 1000)
	retries := Task[greeting, int]{MaxAttempts: 3, BackOff: BackOff{First: time.Second, Max: time.Minute}}
	task := serve(b, retries, WorkerConfig{}, func(_ context.Context, job *Job[greeting]) (int, error) {
		started <- job
		return 7, nil
	})
	const parent = "00-0af7651916cd43dd8448eb211c80319c-00f067aa0ba902b7-01"
	traced := WithTrace(b.ctx, map[string]string{"traceparent": parent})
	awkward := greeting{Name: "O'Neil \"$1\" \\ \x00 😀"}
	inOrder := &SendOpts{Key: "customer"}
	all := &SendOpts{
		Key: "customer", Tenant: "shop", Priority: 3, Delay: time.Millisecond, TTL: time.Hour, Unique: "first", Again: true,
		DedupID: "first", MaxAttempts: 5, Headers: map[string]string{"lang": "en"},
	}
	many := make([]greeting, batchMax+1)
	for i := range many {
		many[i].Times = i
	}

	b.ok(errorOf(execute(b.ctx, "BEGIN")))
	b.ok(task.SendTx(b.ctx, b.Client, tx, greeting{Name: "rolled back"}, inOrder))
	b.ok(errorOf(execute(b.ctx, "ROLLBACK")))
	b.ok(errorOf(execute(b.ctx, "BEGIN")))
	b.ok(task.SendTx(traced, b.Client, tx, awkward, all))
	b.ok(task.SendManyTx(b.ctx, b.Client, tx, many, &SendOpts{Key: "customer", DedupID: "many"}))
	b.equal(must(b.Queue(b.name).Counts(b.ctx)), Counts{})
	b.ok(errorOf(execute(b.ctx, "COMMIT")))

	var jobs []*Job[greeting]
	for range 1 + len(many) {
		jobs = append(jobs, next(b, started))
	}
	// A delayed job does not block its key, so any number of the others may overtake the first one.
	position := slices.IndexFunc(jobs, func(job *Job[greeting]) bool { return job.Args == awkward })
	b.equal(position >= 0, true)
	first := jobs[position]
	b.equal([]any{first.MaxAttempts, first.Headers["lang"], first.Headers["traceparent"]}, []any{5, "en", parent})
	b.equal(must(task.Result(b.ctx, b.Client, first)), 7)
	b.equal(all.Headers, map[string]string{"lang": "en"})
	for i, job := range slices.Delete(jobs, position, position+1) {
		b.equal(job.Args, many[i])
	}
	b.until("the outbox is empty", func() bool { return must(execute(b.ctx, "SELECT id FROM trine_outbox")) == "0" })
	b.until("the queue is empty", func() bool { return must(b.Queue(b.name).Counts(b.ctx)) == Counts{} })
	b.equal(len(started), 0)
}

func TestASignalFollowsItsJobThroughTheOutbox(t *testing.T) {
	b := setUp(t)
	execute := b.withRelay()
	tx := TxOf(execute)
	paid := make(chan int, 1)
	task := serve(b, Task[string, int]{}, WorkerConfig{}, func(ctx context.Context, _ *Job[string]) (int, error) {
		cents, err := Wait[int](ctx, "paid", time.Hour)
		if err == nil {
			paid <- cents
		}
		return cents, err
	})
	order := JobRef{Queue: b.name, Unique: "order:7"}
	b.ok(errorOf(execute(b.ctx, "BEGIN")))
	b.ok(task.SendTx(b.ctx, b.Client, tx, "tea", &SendOpts{Unique: order.Unique}))
	b.is(b.SignalTx(b.ctx, tx, JobRef{Queue: b.name, ID: 7}, "paid", 1), ErrInvalidArgument)
	b.is(b.SignalTx(b.ctx, tx, order, "\x00", 1), ErrInvalidArgument)
	b.is(b.SignalTx(b.ctx, tx, order, "paid", strings.Repeat("x", 1<<20)), ErrTooLarge)
	b.ok(b.SignalTx(b.ctx, tx, order, "paid", 450))
	b.ok(errorOf(execute(b.ctx, "COMMIT")))
	b.equal(next(b, paid), 450)
}

func TestARowThatCouldNeverBeSentIsRefusedBeforeAnyStatement(t *testing.T) {
	b := setUp(t)
	down := errors.New("the database is down")
	tx := TxOf(func(context.Context, string, ...any) (int, error) { return 0, down })
	task := Task[string, int]{Name: "task", Queue: b.name}
	b.is(task.SendTx(b.ctx, b.Client, tx, "", nil), down)
	b.is(task.SendTx(b.ctx, b.Client, new(sql.DB), "", nil), ErrInvalidArgument)
	b.is(task.SendManyTx(b.ctx, b.Client, tx, []string{"", strings.Repeat("x", 1<<20)}, nil), ErrTooLarge)
	b.is(task.SendTx(b.ctx, b.Client, tx, "", &SendOpts{Unique: strings.Repeat("x", 300)}), ErrTooLarge)
	b.is(task.SendTx(b.ctx, b.Client, tx, "", &SendOpts{Headers: map[string]string{"a": strings.Repeat("x", 5000)}}), ErrTooLarge)
	for _, opts := range []SendOpts{
		{If: &Lock{}}, {Replace: true}, {Priority: 32}, {TTL: -1}, {MaxAttempts: -1}, {BackOff: BackOff{Max: time.Hour}},
		{Key: "\x00"}, {Headers: map[string]string{"a": "\x00"}},
	} {
		b.is(task.SendTx(b.ctx, b.Client, tx, "", &opts), ErrInvalidArgument)
	}
}
