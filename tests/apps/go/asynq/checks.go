package main

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"strconv"
	"strings"
	"sync"
	"time"

	. "apps/checks"

	"github.com/hibiken/asynq"
)

var bodies = map[string]func(*setup){
	"results":        results,
	"scheduled":      scheduled,
	"retry":          retry,
	"archive":        archive,
	"unique":         unique,
	"groups":         groups,
	"priorities":     priorities,
	"periodic":       periodic,
	"cancellation":   cancellation,
	"pause":          pause,
	"retention":      retention,
	"queue info":     queueInfo,
	"bulk changes":   bulkChanges,
	"queue deletion": queueDeletion,
}

// Asynq looks for due tasks only every few seconds, so all checks run at once.
func check() {
	var checks sync.WaitGroup
	start := func(topology string, store, otherNode asynq.RedisConnOpt) {
		for name, body := range bodies {
			checks.Go(func() {
				Check(topology+", "+name, func() { run(body, topology+" "+name, store, otherNode) })
			})
		}
	}
	start("plain", plain("PORT"), plain("OTHER_PORT"))
	start("sentinel", sentinel(), plain("OTHER_PORT"))
	start("cluster", cluster(), cluster())
	checks.Wait()
	Check("cluster, nodes of a queue", func() {
		inspector := asynq.NewInspector(cluster())
		defer inspector.Close()
		Expect(Must(inspector.ClusterKeySlot("default")), 5718)
		Expect(strings.HasPrefix(Must(inspector.ClusterNodes("default"))[0].Addr, Host+":"), true)
	})
}

// A setup is what one check works with. Its inspector uses another node than its client and its server.
type setup struct {
	*asynq.Inspector
	store  asynq.RedisConnOpt
	client *asynq.Client
	server *asynq.Server
	queue  string
	// The server sends the payload of each task that it begins.
	began  chan string
	logger logger
}

// run also fails if Asynq logs a problem that the check has not caused.
func run(body func(*setup), queue string, store, otherNode asynq.RedisConnOpt) {
	problems := make(chan string, 1)
	s := &setup{
		Inspector: asynq.NewInspector(otherNode), store: store, client: asynq.NewClient(store),
		queue: queue, began: make(chan string, 100),
		logger: func(message string) {
			if !strings.HasPrefix(message, "Retry exhausted") {
				select {
				case problems <- message:
				default:
				}
			}
		},
	}
	defer s.Close()
	defer s.client.Close()
	body(s)
	if s.server != nil {
		s.server.Shutdown()
	}
	if len(problems) > 0 {
		panic(<-problems)
	}
}

func (s *setup) serve(config asynq.Config) {
	if config.Queues == nil {
		config.Queues = map[string]int{s.queue: 1}
	}
	config.Logger = s.logger
	s.server = asynq.NewServer(s.store, config)
	OK(s.server.Start(asynq.HandlerFunc(s.handle)))
}

func (s *setup) handle(ctx context.Context, task *asynq.Task) error {
	s.began <- string(task.Payload())
	retries, _ := asynq.GetRetryCount(ctx)
	switch {
	case task.Type() == "echo":
		return Err(task.ResultWriter().Write(task.Payload()))
	case task.Type() == "flaky" && retries == 0:
		return errors.New("not yet")
	case task.Type() == "endless":
		<-ctx.Done()
		return ctx.Err()
	}
	return nil
}

func (s *setup) tryEnqueue(kind, payload string, options ...asynq.Option) (*asynq.TaskInfo, error) {
	return s.client.Enqueue(asynq.NewTask(kind, []byte(payload), asynq.Queue(s.queue)), options...)
}

// enqueue returns the task's ID.
func (s *setup) enqueue(kind, payload string, options ...asynq.Option) string {
	return Must(s.tryEnqueue(kind, payload, options...)).ID
}

func (s *setup) await(id string, state asynq.TaskState) (info *asynq.TaskInfo) {
	Eventually(func() asynq.TaskState {
		info = Must(s.GetTaskInfo(s.queue, id))
		return info.State
	}, state)
	return info
}

func (s *setup) info() *asynq.QueueInfo {
	return Must(s.GetQueueInfo(s.queue))
}

// keep makes Asynq store a task after it has succeeded.
var keep = asynq.Retention(time.Hour)

func results(s *setup) {
	payloads := map[string]string{}
	for _, payload := range []string{"small", "\x00\xff", Text(1_200_000)} {
		payloads[s.enqueue("echo", payload, keep)] = payload
	}
	s.serve(asynq.Config{})
	for id, payload := range payloads {
		Expect(string(s.await(id, asynq.TaskStateCompleted).Result), payload)
	}
	Expect(len(Must(s.ListCompletedTasks(s.queue))), 3)
	Expect(s.info().ProcessedTotal, 3)
}

func scheduled(s *setup) {
	due := time.Now().Add(time.Hour).Truncate(time.Second)
	later := s.enqueue("plain", "later", asynq.ProcessAt(due))
	s.enqueue("plain", "soon", asynq.ProcessIn(2*time.Second))
	s.serve(asynq.Config{})
	Expect(Receive(s.began), "soon")
	Expect(s.await(later, asynq.TaskStateScheduled).NextProcessAt.Unix(), due.Unix())
	OK(s.UpdateTaskPayload(s.queue, later, []byte("now")))
	OK(s.RunTask(s.queue, later))
	Expect(Receive(s.began), "now")
}

func retry(s *setup) {
	id := s.enqueue("flaky", "", keep)
	// The default delay is 15 s or more.
	s.serve(asynq.Config{RetryDelayFunc: func(int, error, *asynq.Task) time.Duration { return time.Second }})
	info := s.await(id, asynq.TaskStateCompleted)
	Expect([]any{info.Retried, info.LastErr}, []any{1, "not yet"})
	Expect(s.info().FailedTotal, 1)
}

func archive(s *setup) {
	id := s.enqueue("flaky", "", asynq.MaxRetry(0))
	s.serve(asynq.Config{})
	Expect(s.await(id, asynq.TaskStateArchived).LastErr, "not yet")
	Expect(Must(s.ListArchivedTasks(s.queue))[0].ID, id)
	failures := 0
	for _, day := range Must(s.History(s.queue, 2)) {
		failures += day.Failed
	}
	Expect(failures, 1)
	OK(s.DeleteTask(s.queue, id))
	ExpectError(Err(s.GetTaskInfo(s.queue, id)), asynq.ErrTaskNotFound)
}

func unique(s *setup) {
	s.enqueue("plain", "", asynq.TaskID("chosen"))
	ExpectError(Err(s.tryEnqueue("plain", "", asynq.TaskID("chosen"))), asynq.ErrTaskIDConflict)
	enqueue := func() error { return Err(s.tryEnqueue("plain", "report", asynq.Unique(time.Hour))) }
	OK(enqueue())
	ExpectError(enqueue(), asynq.ErrDuplicateTask)
	// A task's success frees its place.
	s.serve(asynq.Config{})
	Eventually(enqueue, nil)
}

func groups(s *setup) {
	for _, payload := range []string{"a", "b", "c"} {
		s.enqueue("plain", payload, asynq.Group("letters"))
	}
	Expect(*Must(s.Groups(s.queue))[0], asynq.GroupInfo{Group: "letters", Size: 3})
	Expect(len(Must(s.ListAggregatingTasks(s.queue, "letters"))), 3)
	join := func(_ string, tasks []*asynq.Task) *asynq.Task {
		var joined []byte
		for _, task := range tasks {
			joined = append(joined, task.Payload()...)
		}
		slices.Sort(joined)
		return asynq.NewTask("plain", joined)
	}
	s.serve(asynq.Config{GroupMaxSize: 3, GroupAggregator: asynq.GroupAggregatorFunc(join)})
	Expect(Receive(s.began), "abc")
	Eventually(func() int { return s.info().Size }, 0)
}

func priorities(s *setup) {
	queues := map[string]int{}
	for _, priority := range []int{1, 3, 2} {
		queue := fmt.Sprint(s.queue, priority)
		queues[queue] = priority
		s.enqueue("plain", strconv.Itoa(priority), asynq.Queue(queue))
	}
	s.serve(asynq.Config{Queues: queues, StrictPriority: true, Concurrency: 1})
	Expect(Receive(s.began)+Receive(s.began)+Receive(s.began), "321")
}

func periodic(s *setup) {
	scheduler := asynq.NewScheduler(s.store, &asynq.SchedulerOpts{Logger: s.logger})
	id := Must(scheduler.Register("@every 1s", asynq.NewTask("plain", []byte("tick")), asynq.Queue(s.queue)))
	OK(scheduler.Start())
	defer scheduler.Shutdown()
	s.serve(asynq.Config{})
	Expect(Receive(s.began)+Receive(s.began), "ticktick")
	Eventually(func() bool { return len(Must(s.ListSchedulerEnqueueEvents(id))) >= 2 }, true)
	Eventually(func() bool {
		return slices.ContainsFunc(Must(s.SchedulerEntries()), func(entry *asynq.SchedulerEntry) bool { return entry.ID == id })
	}, true)
}

func cancellation(s *setup) {
	id := s.enqueue("endless", "")
	s.serve(asynq.Config{})
	// A server reports its tasks with its heartbeat.
	Eventually(func() bool {
		return slices.ContainsFunc(Must(s.Servers()), func(server *asynq.ServerInfo) bool {
			return len(server.ActiveWorkers) == 1 && server.ActiveWorkers[0].TaskID == id
		})
	}, true)
	Expect(Must(s.ListActiveTasks(s.queue))[0].IsOrphaned, false)
	OK(s.CancelProcessing(id))
	Expect(s.await(id, asynq.TaskStateRetry).LastErr, context.Canceled.Error())
	Expect(Must(s.ListRetryTasks(s.queue))[0].ID, id)
}

func pause(s *setup) {
	open := s.queue + " open"
	s.enqueue("plain", "paused")
	s.enqueue("plain", "open", asynq.Queue(open))
	OK(s.PauseQueue(s.queue))
	Expect(s.info().Paused, true)
	// The paused queue would be served first.
	s.serve(asynq.Config{Queues: map[string]int{s.queue: 2, open: 1}, StrictPriority: true, Concurrency: 1})
	Expect(Receive(s.began), "open")
	OK(s.UnpauseQueue(s.queue))
	Expect(Receive(s.began), "paused")
}

func retention(s *setup) {
	id := s.enqueue("plain", "", asynq.Retention(3*time.Second))
	s.serve(asynq.Config{})
	s.await(id, asynq.TaskStateCompleted)
	Eventually(func() bool { return errors.Is(Err(s.GetTaskInfo(s.queue, id)), asynq.ErrTaskNotFound) }, true)
}

func queueInfo(s *setup) {
	const size = 10_000
	for range 3 {
		s.enqueue("plain", Text(size))
	}
	for range 2 {
		s.enqueue("plain", Text(size), asynq.ProcessIn(time.Hour))
	}
	s.enqueue("plain", Text(size), asynq.Group("group"))
	OK(s.ArchiveTask(s.queue, s.enqueue("plain", Text(size))))
	info := s.info()
	Expect([]int{info.Size, info.Pending, info.Scheduled, info.Aggregating, info.Archived}, []int{7, 3, 2, 1, 1})
	Expect(info.Latency > 0 && info.Latency < time.Minute, true)
	// A script adds up MEMORY USAGE of keys that it has not declared.
	if info.MemoryUsage < 7*size || info.MemoryUsage > 2*7*size {
		panic(fmt.Sprintf("7 tasks of %d bytes are said to use %d", size, info.MemoryUsage))
	}
}

func bulkChanges(s *setup) {
	var ids []string
	for range 25 {
		ids = append(ids, s.enqueue("plain", ""))
		s.enqueue("plain", "", asynq.ProcessIn(time.Hour))
	}
	page := Must(s.ListPendingTasks(s.queue, asynq.PageSize(10), asynq.Page(3)))
	Expect([]any{len(page), page[0].ID}, []any{5, ids[20]})
	Expect(len(Must(s.ListScheduledTasks(s.queue))), 25)
	Expect(Must(s.RunAllScheduledTasks(s.queue)), 25)
	Expect(Must(s.ArchiveAllPendingTasks(s.queue)), 50)
	Expect(Must(s.RunAllArchivedTasks(s.queue)), 50)
	Expect(Must(s.DeleteAllPendingTasks(s.queue)), 50)
	Expect(s.info().Size, 0)
}

func queueDeletion(s *setup) {
	s.enqueue("plain", "")
	Expect(slices.Contains(Must(s.Queues()), s.queue), true)
	ExpectError(s.DeleteQueue(s.queue, false), asynq.ErrQueueNotEmpty)
	OK(s.DeleteQueue(s.queue, true))
	Expect(slices.Contains(Must(s.Queues()), s.queue), false)
}
