package trine

import (
	"context"
	"crypto/sha256"
	"errors"
	"fmt"
	"log/slog"
	"net/http"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"sync/atomic"
	"testing"
	"time"
)

// A shop is a node with the identities shop and producer, whose names are their tokens.
type shop struct {
	*bench
	address, folder string
}

func accessWith(ofShop string) string {
	return fmt.Sprintf(`mode = "enforce"
		identity.admin = {tokens = ["sha256:%x"], may = ["queue:* *", "cache:* *", "node:*", "cluster:*"]}
		identity.producer = {tokens = ["sha256:%x"], roles = ["producer shop.*"]}
		identity.shop = {tokens = ["sha256:%x"], %s}`,
		sha256.Sum256([]byte("admin")), sha256.Sum256([]byte("producer")), sha256.Sum256([]byte("shop")), ofShop)
}

// openShop makes the bench's own client that of an administrator.
func openShop(t *testing.T, permissions string) shop {
	s := shop{bench: setUp(t)}
	s.address, s.folder = s.guardedNode(accessWith(permissions))
	s.Client = s.as("admin")
	s.awaitLevel()
	return s
}

func (s shop) as(identity string) *Client {
	onlyCA := must(LoadTLS(filepath.Join(s.folder, "admin.pem")))
	onlyCA.Certificates, onlyCA.GetClientCertificate = nil, nil
	return s.connect(Config{URLs: []string{s.address}, TLS: onlyCA, Token: identity})
}

func (s shop) permit(permissions string) {
	draft := filepath.Join(s.folder, "draft")
	s.ok(os.WriteFile(draft, []byte(accessWith(permissions)), 0o600))
	s.ok(os.Rename(draft, filepath.Join(s.folder, "access.toml")))
}

func (b *bench) logOf(client *Client) func() string {
	file := must(os.CreateTemp(b.TempDir(), "log"))
	b.Cleanup(func() { file.Close() })
	client.config.Logger = slog.New(slog.NewTextHandler(file, nil))
	return func() string { return strings.ReplaceAll(string(must(os.ReadFile(file.Name()))), `\"`, `"`) }
}

func workerOf(client *Client, tasks ...Task[int, int]) *Worker {
	worker := NewWorker(client, WorkerConfig{})
	for _, task := range tasks {
		task.Handle(worker, func(_ context.Context, job *Job[int]) (int, error) { return job.Attempt, nil })
	}
	return worker
}

func TestJobsWaitForAMissingPermissionWhileTheOthersRun(t *testing.T) {
	s := openShop(t, `may = ["queue:send,take pay"]`)
	plain := Task[int, int]{Name: "plain", Queue: "pay"}
	kept := Task[int, int]{Name: "kept", Queue: "pay", Keep: time.Hour}
	mail := Task[int, int]{Name: "mail", Queue: "mail", Keep: time.Hour}
	// This is how a join of Python asks for a result that the task does not keep.
	ofJoin := &SendOpts{Headers: map[string]string{"trine-member": "0.keep"}}
	jobs := []Sent{must(kept.Send(s.ctx, s.Client, 0, nil)), must(plain.Send(s.ctx, s.Client, 0, ofJoin)), must(mail.Send(s.ctx, s.Client, 0, nil))}
	client := s.as("shop")
	log := s.logOf(client)
	ended := s.start(workerOf(client, plain, kept, mail))
	s.reach(must(plain.Send(s.ctx, s.Client, 0, nil)), StateGone)
	s.awaitDecline(jobs[0], "cache:write {pay}:job:*")
	s.awaitDecline(jobs[1], "cache:write {pay}:job:*")

	const lines = `"cache:write {mail}:job:*", "cache:write {pay}:job:*", "queue:take mail"`
	s.permit(`may = ["queue:take pay", ` + lines + `]`)
	for _, job := range jobs {
		s.equal(must(kept.Result(s.ctx, s.Client, job)), 1)
	}
	s.equal(strings.Count(log(), "add to 'may' of [identity.shop]: "+lines), 1)

	s.permit(`may = ["cache:* *"]`)
	err := next(s.bench, ended)
	s.is(err, ErrForbidden)
	s.has(err.Error(), `[identity.shop]: "queue:take mail", "queue:take pay"`)
}

func TestAWorkerChecksMorePermissionsThanFitOneRequest(t *testing.T) {
	s := openShop(t, `may = ["queue:take *"]`)
	var tasks []Task[int, int]
	for n := range batchMax/2 + 1 {
		tasks = append(tasks, Task[int, int]{Name: fmt.Sprint(n), Queue: fmt.Sprint(n), Keep: time.Hour})
	}
	s.equal(strings.Count(fmt.Sprint(next(s.bench, s.start(workerOf(s.as("shop"), tasks...)))), "cache:write"), len(tasks))
}

func TestAPartitionNeedsThePermissionForItsOwnResults(t *testing.T) {
	s := openShop(t, `may = ["queue:take *", "cache:write {eu}:job:*"]`)
	s.name = "pay.{eu}"
	s.declare(fields{"partitions": 2})
	task, client := Task[int, int]{Name: "task", Queue: s.name, Keep: time.Hour}, s.as("shop")
	byPartition := map[int]Sent{}
	for key := 0; len(byPartition) < 2; key++ {
		sent := must(task.Send(s.ctx, s.Client, 0, &SendOpts{Key: fmt.Sprint(key)}))
		byPartition[*sent.Partition] = sent
	}
	log := s.logOf(client)
	s.start(workerOf(client, task))
	must(task.Result(s.ctx, s.Client, byPartition[0]))
	s.awaitDecline(byPartition[1], "cache:write {eu#1.*")
	s.has(log(), `[identity.shop]: "cache:write {eu#*"`)
}

func TestAWorkerThatStartsInAnOutageChecksBeforeItsFirstJob(t *testing.T) {
	b := setUp(t)
	var hasPolled atomic.Bool
	client := b.through(func(w http.ResponseWriter, r *http.Request, node http.Handler) {
		if r.URL.Path != "/v1/access/check" {
			node.ServeHTTP(w, r)
			hasPolled.CompareAndSwap(false, r.URL.Path == "/v1/queue/receive")
		} else if hasPolled.Load() {
			fmt.Fprintf(w, `{"identity": "shop", "missing": ["cache:write %s:job:*"], "warnings": ["it ends soon"]}`, b.name)
		} else {
			w.WriteHeader(http.StatusBadGateway)
		}
	})
	log, kept := b.logOf(client), Task[int, int]{Name: "kept", Queue: b.name, Keep: time.Hour}
	sent := must(kept.Send(b.ctx, b.Client, 0, nil))
	b.start(workerOf(client, kept, Task[int, int]{Name: "plain", Queue: b.name}))
	b.awaitDecline(sent, "cache:write")
	b.equal(strings.Count(log(), "it ends soon"), 1)
}

func TestAForbiddenPollEndsAWorkerIfItsNodeCannotCheck(t *testing.T) {
	b := setUp(t)
	client := b.through(func(w http.ResponseWriter, r *http.Request, _ http.Handler) {
		http.Error(w, `{"code": "Forbidden", "outcome": "refused"}`, http.StatusForbidden)
	})
	b.is(next(b, b.start(workerOf(client, Task[int, int]{Name: "task"}))), ErrForbidden)
}

func TestTheRolesCoverAProgramWithoutAnyRefusal(t *testing.T) {
	s := openShop(t, `roles = ["worker shop.*"]`)
	client, producer := s.as("shop"), s.as("producer")
	log := s.logOf(client)
	order := Task[int, int]{Name: "order", Queue: "shop.orders", Keep: time.Hour, MaxAttempts: 1}
	ship := Task[int, int]{Name: "ship", Queue: "shop.shipping"}
	s.ok(client.Do(s.ctx, "queue/declare", fields{"queue": order.Queue, "policy": fields{"partitions": 2}}, nil))
	worker := workerOf(client, ship)
	order.Handle(worker, func(ctx context.Context, job *Job[int]) (int, error) {
		if job.Args < 0 {
			return 0, errors.New("no such order")
		}
		progress := errors.Join(job.SaveProgress(ctx, 1), job.LoadProgress(ctx, new(int)))
		return 0, errors.Join(progress, errorOf(Wait[int](ctx, "paid", 0)), errorOf(ship.Call(ctx, "ship", 0, nil)))
	})
	s.start(worker)
	sent := must(order.Send(s.ctx, producer, 1, nil))
	must(producer.Signal(s.ctx, sent, "paid", 1))
	must(order.Result(s.ctx, producer, sent))
	failed := must(order.Send(s.ctx, producer, -1, nil))
	s.until("the traceback is stored", func() bool { return must(producer.Status(s.ctx, failed)).Traceback != "" })
	s.ok(client.Cancel(s.ctx, must(ship.Send(s.ctx, producer, 0, &SendOpts{Delay: time.Hour}))))
	s.ok(producer.WithLock(s.ctx, "shop.stock", nil, func(context.Context, *Lock) error { return nil }))
	s.ok(ship.Schedule(s.ctx, client, "nightly", 0, ScheduleOpts{Cron: "@daily"}))
	s.ok(ship.Unschedule(s.ctx, client, "nightly"))

	prices := client.Topic("shop.prices")
	s.ok(prices.Declare(s.ctx))
	listener := must(prices.Listen(s.ctx))
	must(producer.Topic("shop.prices").Publish(s.ctx, "tea", nil, nil))
	for _, err := range listener.Messages() {
		s.ok(err)
		break
	}
	s.ok(listener.Close())

	endpoint := strings.NewReplacer("https://", "", ":3403", ":3401").Replace(s.address)
	refusals := exec.Command(program, "access", "refusals", "--json", "--endpoints", endpoint)
	refusals.Env = []string{"TRINE_CREDENTIALS=admin"}
	printed, err := refusals.CombinedOutput()
	s.equal(string(printed), "")
	s.ok(err)
	s.equal(strings.Contains(log(), "permission"), false)
}
