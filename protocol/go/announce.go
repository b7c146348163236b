package trine

// This file keeps a worker in the cluster's list of workers. That list is only for people, so every error is ignored.
//
// An announcement is no call (call.go), and has a connection of its own. A node answers it even without a leader, so
// its outcome says nothing about where the requests of jobs should go, and must not change that.

import (
	"bytes"
	"context"
	"fmt"
	"io"
	"maps"
	"math"
	"net/http"
	"slices"
	"strings"
	"sync"
	"time"

	"trine.example/trine/internal/wire"
)

// version is that of this module. The build information lacks it in a program that uses a checkout.
const version = "0.6.0"

const (
	announceInterval = 5 * time.Second
	// announceTime is how long one node gets to answer.
	announceTime = 2 * time.Second
	// leaveTime is how long Run waits for the last announcement. Without that one, the worker stays listed for 20 s.
	leaveTime = 250 * time.Millisecond
	// A node refuses an announcement with more queues or jobs, or with a longer name of a task.
	announcedItemsMax     = 100
	announcedTaskBytesMax = 512
)

// An announcer describes one run of a worker to the cluster.
type announcer struct {
	client *Client
	http   *http.Client
	began  time.Time
	// worker has the fields that never change.
	worker wire.JobAnnounceWorker
	// isForbidden tells the queues to leave out, because one of them would get the whole announcement refused.
	isForbidden func(queue string) bool
	// stopped closes when the worker has stopped, and left after the last announcement.
	stopped, left chan struct{}
	stalls        *stalls

	mutex   sync.Mutex
	running map[*attempt]runningJob
}

type runningJob struct {
	JobRef
	task  string
	began time.Time
}

// startAnnouncer takes the concurrency of each queue.
func startAnnouncer(client *Client, queues map[string]int, isForbidden func(queue string) bool) *announcer {
	names := slices.Sorted(maps.Keys(queues))
	var concurrency int64
	for _, slots := range queues {
		concurrency += int64(slots)
	}
	an := &announcer{
		client: client,
		http:   newHTTP(client.config.TLS),
		began:  client.clock.read(),
		worker: wire.JobAnnounceWorker{
			Instance:    randomHex(8),
			Name:        consumerName(),
			Version:     "go " + version,
			Queues:      names[:min(len(names), announcedItemsMax)],
			Concurrency: min(concurrency, math.MaxUint32),
		},
		isForbidden: isForbidden,
		stopped:     make(chan struct{}),
		left:        make(chan struct{}),
		stalls:      newStalls(client.config.Logger, queues),
		running:     map[*attempt]runningJob{},
	}
	go an.loop()
	return an
}

// loop sends one announcement at a time, so that they do not pile up at a slow node.
func (an *announcer) loop() {
	defer close(an.left)
	defer an.http.CloseIdleConnections()
	for {
		due := an.client.clock.after(announceInterval)
		jobs := an.runningJobs()
		an.stalls.look(jobs, an.client.clock.read())
		an.send(an.describe(jobs))
		select {
		case <-due:
		case <-an.stopped:
			last := an.describe(an.runningJobs())
			last.Stopped = true
			an.send(last)
			return
		}
	}
}

// leave takes the worker off the list.
func (an *announcer) leave() {
	close(an.stopped)
	select {
	case <-an.left:
	case <-an.client.clock.after(leaveTime):
	}
}

func (an *announcer) add(a *attempt) {
	job := runningJob{JobRef: a.job.JobRef, task: a.job.Task, began: an.client.clock.read()}
	an.mutex.Lock()
	defer an.mutex.Unlock()
	an.running[a] = job
}

func (an *announcer) remove(a *attempt) {
	an.mutex.Lock()
	defer an.mutex.Unlock()
	delete(an.running, a)
}

// runningJobs returns the oldest first.
func (an *announcer) runningJobs() []runningJob {
	an.mutex.Lock()
	jobs := slices.Collect(maps.Values(an.running))
	an.mutex.Unlock()
	slices.SortFunc(jobs, func(one, other runningJob) int { return one.began.Compare(other.began) })
	return jobs
}

// describe returns the worker with the jobs that it has run longest.
func (an *announcer) describe(jobs []runningJob) wire.JobAnnounceWorker {
	worker := an.worker
	worker.Queues = slices.DeleteFunc(slices.Clone(worker.Queues), an.isForbidden)
	worker.UptimeMs = ms(an.client.clock.since(an.began))
	for _, job := range jobs[:min(len(jobs), announcedItemsMax)] {
		announced := wire.AnnouncedJob{Queue: job.Queue, ID: job.ID, ForMs: ms(an.client.clock.since(job.began))}
		if job.Partition != nil {
			// The worker's queue may be a single partition already.
			suffix := fmt.Sprint("#", *job.Partition)
			announced.Queue = strings.TrimSuffix(job.Queue, suffix) + suffix
		}
		if len(job.task) <= announcedTaskBytesMax {
			announced.Task = job.task
		}
		worker.Running = append(worker.Running, announced)
	}
	return worker
}

// send asks each node at most once, beginning with the one that serves the worker.
func (an *announcer) send(request wire.Request) {
	body, err := encodeRequest(request)
	if err != nil {
		return
	}
	n := an.client.current.Load()
	for range an.client.nodes {
		if an.post(n.url+"/v1/"+request.Route(), body.Inline()) {
			return
		}
		n = n.next
	}
}

// post tells whether a node has answered, even if with a refusal.
func (an *announcer) post(url string, body []byte) bool {
	ctx, cancel := context.WithTimeout(context.Background(), announceTime)
	defer cancel()
	request, err := http.NewRequestWithContext(ctx, http.MethodPost, url, bytes.NewReader(body))
	if err != nil {
		return false
	}
	request.Header = an.client.header()
	response, err := an.http.Do(request)
	if err != nil {
		return false
	}
	defer response.Body.Close()
	// The connection is used again only if the answer was read.
	_, _ = io.CopyN(io.Discard, response.Body, answerBytesMax)
	return response.StatusCode < http.StatusInternalServerError
}
