package trine

// This file asks the cluster which permissions a worker lacks, so that no job does its work and then dies for one.
//
// A need is a permission without which some jobs have to wait, written as a line of the access file. If a check fails,
// the worker goes on with what it knew before. No job starts before a check, so the check includes the feature level
// (level.go).

import (
	"context"
	"fmt"
	"maps"
	"regexp"
	"slices"
	"strconv"
	"strings"
	"sync"
	"time"

	"trine.example/trine/internal/wire"
)

const (
	// recheckInterval is the time between two checks while a need is missing, and routineInterval otherwise.
	recheckInterval = 2 * time.Second
	routineInterval = time.Minute
	// checkTime limits one check, because a proxy may pass only the routes that it knows.
	checkTime = 10 * time.Second
	// firstCheckTime is how long the first poll waits for a check. After that, the first job waits in its place.
	firstCheckTime = time.Second
)

var (
	firstTag         = regexp.MustCompile(`^[^{]*\{([^}]+)\}`)
	partitionOfQueue = regexp.MustCompile(`(?s)^(.+)#([1-5]?\d|6[0-3])$`)
	partitionOfLine  = regexp.MustCompile(`#\d+\.\*$`)
)

func permissionToTake(queue string) string { return "queue:take " + queue }

// permissionToStore covers the results of a queue, or of one partition.
func permissionToStore(queue string, partition *int) string {
	number := "0"
	if match := partitionOfQueue.FindStringSubmatch(queue); match != nil {
		queue, number = match[1], match[2]
	} else if partition != nil {
		number = strconv.Itoa(*partition)
	}
	tag := queue
	if match := firstTag.FindStringSubmatch(queue); match != nil {
		tag = match[1]
	}
	if number == "0" && !strings.Contains(tag, "}") {
		return fmt.Sprintf("cache:write {%s}:job:*", tag)
	}
	// The rest of this tag depends on the cluster's groups.
	return fmt.Sprintf("cache:write {%s#%s.*", strings.ReplaceAll(tag, "}", ")"), number)
}

type accessAnswer struct {
	Identity          string
	Missing, Warnings []string
}

// permissions is what one run of a worker knows about its permissions.
type permissions struct {
	run          *workerRun
	needsOfTasks [][]string
	// wake starts the next check at once.
	wake chan struct{}
	// queues are those of the worker, and hasLevel is set once checkLevel has passed. Only loop uses them.
	queues   []string
	hasLevel bool

	mutex sync.Mutex
	// needs has those of the tasks, and those that jobs have added. The value tells whether jobs need not await a check.
	needs   map[string]bool
	missing []string
	// isRefused means that the node has refused the check itself.
	isRefused bool
	// nextCheck closes at the end of the next check that begins.
	nextCheck      chan struct{}
	loggedAdvice   string
	loggedWarnings []string
}

func newPermissions(run *workerRun, queues map[string]int) *permissions {
	p := &permissions{run: run, needs: map[string]bool{}, wake: make(chan struct{}, 1), nextCheck: make(chan struct{})}
	p.queues = slices.Sorted(maps.Keys(queues))
	for _, queue := range p.queues {
		take, write := permissionToTake(queue), permissionToStore(queue, nil)
		hasTask := false
		for _, h := range run.handlers {
			if h.queue != queue {
				continue
			}
			hasTask = true
			needs := []string{take}
			if h.keep > 0 {
				needs = append(needs, write)
			}
			p.needsOfTasks = append(p.needsOfTasks, needs)
		}
		// In a queue of no task, such as a dead-letter queue, only the jobs tell what else is needed.
		if !hasTask {
			p.needsOfTasks = append(p.needsOfTasks, []string{take})
		}
	}
	for _, need := range slices.Concat(p.needsOfTasks...) {
		p.needs[need] = false
	}
	return p
}

// start begins the checks, which last until the worker stops.
func (p *permissions) start() {
	first := p.nextCheck
	go p.loop()
	select {
	case <-first:
	case <-p.run.client.clock.after(firstCheckTime):
		// A cluster that is too old may not take back a job that it has delivered, which would then lose an attempt.
		if p.run.isLevelRefused.Load() {
			<-first
		}
	}
}

func (p *permissions) loop() {
	for {
		p.check()
		select {
		case <-p.run.client.clock.after(p.interval()):
		case <-p.wake:
		case <-p.run.taking.Done():
			return
		}
	}
}

func (p *permissions) interval() time.Duration {
	p.mutex.Lock()
	defer p.mutex.Unlock()
	for need, isChecked := range p.needs {
		if !isChecked || p.isMissingLocked(need) {
			return recheckInterval
		}
	}
	return routineInterval
}

// refresh waits for a new check, and returns false if the node has refused it.
func (p *permissions) refresh() bool {
	p.mutex.Lock()
	checked := p.nextCheck
	select {
	case p.wake <- struct{}{}:
	default:
	}
	p.mutex.Unlock()
	select {
	case <-checked:
	case <-p.run.taking.Done():
	}
	p.mutex.Lock()
	defer p.mutex.Unlock()
	return !p.isRefused
}

// require adds the need of a job, and waits for its first check.
func (p *permissions) require(need string) {
	p.mutex.Lock()
	isChecked := p.needs[need]
	p.needs[need] = isChecked
	p.mutex.Unlock()
	if isChecked {
		return
	}
	p.refresh()
	// The cluster delivers jobs, so if the check has failed, it would probably fail for the next job too.
	p.mutex.Lock()
	defer p.mutex.Unlock()
	p.needs[need] = true
}

func (p *permissions) forbidsTaking(queue string) bool { return p.isMissing(permissionToTake(queue)) }

func (p *permissions) isMissing(line string) bool {
	p.mutex.Lock()
	defer p.mutex.Unlock()
	return p.isMissingLocked(line)
}

func (p *permissions) isMissingLocked(line string) bool { return slices.Contains(p.missing, line) }

func (p *permissions) check() {
	p.mutex.Lock()
	needs := slices.Sorted(maps.Keys(p.needs))
	defer close(p.nextCheck)
	p.nextCheck = make(chan struct{})
	p.mutex.Unlock()

	answer, err := p.ask(needs)
	if err != nil && !hasOutcome(err, Refused) {
		return
	}
	isPermitted := func(queue string) bool { return !slices.Contains(answer.Missing, permissionToTake(queue)) }
	if i := slices.IndexFunc(p.queues, isPermitted); i >= 0 && !p.hasLevel {
		p.hasLevel = p.run.checkLevel(p.queues[i])
	}
	p.mutex.Lock()
	defer p.mutex.Unlock()
	p.missing, p.isRefused = answer.Missing, err != nil
	// While the level is unknown, the first job waits for another check.
	if p.hasLevel {
		for _, need := range needs {
			p.needs[need] = true
		}
	}
	p.reportLocked(answer)
}

// ask splits lists that are too long for one request.
func (p *permissions) ask(needs []string) (accessAnswer, error) {
	ctx, cancel := context.WithTimeout(p.run.taking, checkTime)
	defer cancel()
	var whole accessAnswer
	for batch := range slices.Chunk(needs, batchMax) {
		request := wire.AccessCheck{Needs: batch}
		var part accessAnswer
		if err := p.run.client.do(ctx, call{request: request, retryForever: true}, &part); err != nil {
			return accessAnswer{}, err
		}
		part.Missing = append(part.Missing, whole.Missing...)
		whole = part
	}
	return whole, nil
}

// reportLocked logs what is new, and stops a worker that can run no task.
func (p *permissions) reportLocked(answer accessAnswer) {
	logger := p.run.client.config.Logger
	for _, warning := range answer.Warnings {
		if !slices.Contains(p.loggedWarnings, warning) {
			p.loggedWarnings = append(p.loggedWarnings, warning)
			logger.Warn("trine: " + warning)
		}
	}
	advice := p.adviceLocked(answer.Identity)
	canRun := func(needs []string) bool { return !slices.ContainsFunc(needs, p.isMissingLocked) }
	if !slices.ContainsFunc(p.needsOfTasks, canRun) {
		p.run.stop(&Error{Code: ErrForbidden, Outcome: Refused, Detail: "the worker can run none of its tasks: " + advice})
	} else if len(p.missing) > 0 && advice != p.loggedAdvice {
		logger.Warn("trine: " + advice)
	}
	p.loggedAdvice = advice
}

func (p *permissions) adviceLocked(identity string) string {
	lines, effects := map[string]bool{}, map[string]bool{}
	for _, line := range p.missing {
		// One line covers the other partitions too.
		lines[strconv.Quote(partitionOfLine.ReplaceAllString(line, "#*"))] = true
		effects[effectOfMissing(line)] = true
	}
	return fmt.Sprintf("missing permissions: add to 'may' of [identity.%s]: %s (until then, %s)", identity,
		strings.Join(slices.Sorted(maps.Keys(lines)), ", "), strings.Join(slices.Sorted(maps.Keys(effects)), "; "))
}

func effectOfMissing(line string) string {
	if strings.HasPrefix(line, "queue:take") {
		return "the jobs of those queues wait"
	}
	return "jobs whose result is to be stored wait"
}
