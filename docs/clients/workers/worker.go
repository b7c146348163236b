// A worker for Trine in Go 1.19 or newer, without dependencies. Copy it, and replace handle.
//
//	go build worker.go
//	TRINE_URLS=http://127.0.0.1:8000,http://127.0.0.1:8001,http://127.0.0.1:8002 ./worker QUEUE
package main

import (
	"bytes"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"log"
	"math"
	"math/rand"
	"net/http"
	"os"
	"os/signal"
	"strconv"
	"strings"
	"sync"
	"sync/atomic"
	"syscall"
	"time"
)

const (
	wait       = 20 * time.Second
	answerTime = 7 * time.Second
)

var (
	queue       = "jobs"
	urls        = strings.Split(setting("TRINE_URLS", "http://127.0.0.1:8000,http://127.0.0.1:8001,http://127.0.0.1:8002"), ",")
	concurrency = number("CONCURRENCY", "4")
	visibility  = time.Duration(number("VISIBILITY_MS", "30000")) * time.Millisecond
	grace       = time.Duration(number("GRACE_MS", "20000")) * time.Millisecond
	attempts    = number("MAX_DELIVERIES", "10")
	// The node that gets the next request.
	current atomic.Int64
)

type message struct {
	ID         uint64
	Receipt    string
	Deliveries int
	Body       struct{ Text, Base64 string }
	Headers    map[string]string
}

// handle does one job. It may run twice for a message, and should end soon after ctx does.
// Return an error to try again later.
func handle(ctx context.Context, m message) error {
	var job struct {
		Name    string
		TakesMs int64 `json:"takes_ms"`
	}
	if err := json.Unmarshal([]byte(m.Body.Text), &job); err != nil {
		return err
	}
	fmt.Println("started", job.Name)
	if err := sleep(ctx, time.Duration(job.TakesMs)*time.Millisecond); err != nil {
		return err
	}
	fmt.Println("finished", job.Name)
	return nil
}

type fields map[string]any

// An answer has the messages of a receive, or an error.
type answer struct {
	Messages              []message
	Outcome, Code, Detail string
	RetryAfterMs          int64 `json:"retry_after_ms"`
}

func post(ctx context.Context, url string, body []byte, timeout time.Duration) (a answer, err error) {
	ctx, cancel := context.WithTimeout(ctx, timeout)
	defer cancel()
	request, err := http.NewRequestWithContext(ctx, http.MethodPost, url, bytes.NewReader(body))
	if err != nil {
		return a, err
	}
	request.Header.Set("Content-Type", "application/json")
	if token := os.Getenv("TRINE_TOKEN"); token != "" {
		request.Header.Set("Authorization", "Bearer "+token)
	}
	response, err := http.DefaultClient.Do(request)
	if err != nil {
		return a, err
	}
	defer response.Body.Close()
	if err = json.NewDecoder(response.Body).Decode(&a); err == nil && response.StatusCode != http.StatusOK {
		err = fmt.Errorf("%s: %s: %s", a.Outcome, a.Code, a.Detail)
	}
	return a, err
}

// call sends a request to one node after another, until one answers or refuses it, or ctx ends.
// It also repeats a request whose outcome is unknown, which is safe for the four routes of a worker.
func call(ctx context.Context, route string, request fields, timeout time.Duration) (answer, error) {
	request["queue"] = queue
	body, err := json.Marshal(request)
	for tries := 0; err == nil; tries++ {
		node := current.Load()
		a, failed := post(ctx, urls[node]+"/v1/queue/"+route, body, timeout)
		if failed == nil || a.Outcome == "refused" || ctx.Err() != nil {
			return a, failed
		}
		log.Printf("%s at %s: %v", route, urls[node], failed)
		current.Store((node + 1) % int64(len(urls)))
		pause := doubled(50*time.Millisecond, tries, 2*time.Second)
		pause = pause/2 + time.Duration(rand.Int63n(int64(pause)))
		err = sleep(ctx, time.Duration(a.RetryAfterMs)*time.Millisecond+pause)
	}
	return answer{}, err
}

// keep extends a delivery until ctx ends, or until the message may have gone to another worker.
func keep(ctx context.Context, receipt string) error {
	for since := time.Now(); sleep(ctx, time.Until(since.Add(visibility/3))) == nil; {
		asked := time.Now()
		inTime, cancel := context.WithDeadline(ctx, since.Add(visibility))
		_, err := call(inTime, "extend", fields{"receipt": receipt, "visibility_ms": visibility.Milliseconds()}, answerTime)
		cancel()
		if err != nil {
			return err
		}
		since = asked
	}
	return ctx.Err()
}

func handleSafely(ctx context.Context, m message) (err error) {
	defer func() {
		if cause := recover(); cause != nil {
			err = fmt.Errorf("panic: %v", cause)
		}
	}()
	// A job that kills its worker is never reported.
	if attempts > 0 && m.Deliveries%(10*attempts) == 0 {
		return fmt.Errorf("it was delivered %d times", m.Deliveries)
	}
	return handle(ctx, m)
}

func work(running context.Context, m message) {
	job, end := context.WithCancel(running)
	go func() {
		if err := keep(job, m.Receipt); !errors.Is(err, context.Canceled) {
			log.Printf("message %d: the delivery is lost: %v", m.ID, err)
		}
		end()
	}()
	route, request := "ack", fields{"receipt": m.Receipt}
	if err := handleSafely(job, m); err != nil {
		// Without a delay, a job that always fails would come back at full speed.
		delay := doubled(time.Second, m.Deliveries-1, 5*time.Minute)
		if job.Err() != nil {
			delay = 0
		}
		route, request["reason"] = "nack", fmt.Sprintf("%.1000s", err)
		// The deliveries count on after a redrive, which grants the same number again.
		if attempts > 0 && m.Deliveries%attempts == 0 {
			request["reject"] = true
		} else {
			request["delay_ms"] = delay.Milliseconds()
		}
		log.Printf("message %d failed: %v", m.ID, err)
	}
	end()
	// After a refusal, an earlier try has worked or another worker has the message. Otherwise its timeout returns it.
	inTime, cancel := context.WithTimeout(context.Background(), visibility)
	defer cancel()
	if _, err := call(inTime, route, request, answerTime); err != nil {
		log.Printf("message %d: no %s: %v", m.ID, route, err)
	}
}

// loop returns an error if the cluster refuses the worker, such as for a wrong token.
func loop(receiving, running context.Context) error {
	host, _ := os.Hostname()
	consumer := fmt.Sprintf("%s-%d", host, os.Getpid())
	request := fields{"wait_ms": wait.Milliseconds(), "visibility_ms": visibility.Milliseconds(), "consumer": consumer}
	for receiving.Err() == nil {
		received, err := call(receiving, "receive", request, wait+answerTime)
		if err != nil && receiving.Err() == nil {
			return err
		}
		for _, m := range received.Messages {
			work(running, m)
		}
	}
	return nil
}

func main() {
	if len(os.Args) > 1 {
		queue = os.Args[1]
	}
	receiving, stop := signal.NotifyContext(context.Background(), syscall.SIGTERM, os.Interrupt)
	running, abort := context.WithCancel(context.Background())
	go func() {
		<-receiving.Done()
		// A second signal ends the process at once.
		stop()
		time.AfterFunc(grace, abort)
	}()
	var loops sync.WaitGroup
	var exitCode atomic.Int32
	for i := 0; i < concurrency; i++ {
		loops.Add(1)
		go func() {
			defer loops.Done()
			if err := loop(receiving, running); err != nil {
				log.Printf("receive: %v", err)
				exitCode.Store(1)
				stop()
			}
		}()
	}
	loops.Wait()
	os.Exit(int(exitCode.Load()))
}

func doubled(first time.Duration, times int, most time.Duration) time.Duration {
	return time.Duration(math.Min(math.Ldexp(float64(first), times), float64(most)))
}

func sleep(ctx context.Context, d time.Duration) error {
	timer := time.NewTimer(d)
	defer timer.Stop()
	select {
	case <-timer.C:
		return nil
	case <-ctx.Done():
		return ctx.Err()
	}
}

func setting(name, otherwise string) string {
	if value := os.Getenv(name); value != "" {
		return value
	}
	return otherwise
}

func number(name, otherwise string) int {
	value, err := strconv.Atoi(setting(name, otherwise))
	if err != nil || value < 0 {
		log.Fatalf("%s is not a number of 0 or more", name)
	}
	return value
}
