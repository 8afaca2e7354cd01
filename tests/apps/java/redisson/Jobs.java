package apps;

import static java.util.concurrent.TimeUnit.SECONDS;

import java.io.File;
import java.io.IOException;
import java.nio.file.Files;
import java.util.UUID;
import java.util.concurrent.Callable;
import java.util.concurrent.ExecutorCompletionService;
import java.util.concurrent.Executors;
import org.redisson.api.RBlockingDeque;
import org.redisson.api.RLock;
import org.redisson.api.RedissonClient;
import org.redisson.api.options.KeysScanOptions;

/** The queue for ../../faults.py. All jobs of all workers run under one lock. */
record Jobs(RedissonClient client) {
    private static final String WAITING = "redisson-jobs";
    private static final int THREADS = 2;
    /** How long a job holds the lock. Only a job that outlasts a failover can meet a holder that the new master admits. */
    private static final long JOB_MS = Long.parseLong(System.getenv().getOrDefault("JOB_MS", "2"));
    /** Exists while a job runs. */
    private static final File HOLDER = new File("holder");

    void enqueue(int job) {
        client.getDeque(WAITING).addFirst(job);
    }

    int unfinished() {
        var lists = client.getKeys().getKeysStream(KeysScanOptions.defaults().pattern(WAITING + "*"));
        return lists.distinct().mapToInt(name -> client.getDeque(name).size()).sum();
    }

    /** Ends only if a thread fails for a reason other than Redisson's errors. */
    void work() throws Exception {
        var threads = new ExecutorCompletionService<Void>(Executors.newCachedThreadPool());
        for (int i = 0; i < THREADS; i++) {
            threads.submit(new Worker(client));
        }
        threads.take().get();
    }

    private static final class Worker implements Callable<Void> {
        private final RLock lock;
        private final RBlockingDeque<Integer> waiting;
        /** A job stays here until it has run, so that a lost reply does not lose it. */
        private final RBlockingDeque<Integer> taken;
        private Integer lastRun;

        Worker(RedissonClient client) {
            lock = client.getLock("redisson-lock");
            waiting = client.getBlockingDeque(WAITING);
            taken = client.getBlockingDeque(WAITING + "-" + UUID.randomUUID());
        }

        @Override
        public Void call() throws IOException, InterruptedException {
            for (boolean inOrder = true; ; ) {
                try {
                    if (!inOrder) {
                        recover();
                    }
                    inOrder = runNext();
                } catch (RuntimeException error) {
                    error.printStackTrace();
                    Checks.append("errors", error);
                    inOrder = false;
                    Thread.sleep(100);
                }
            }
        }

        /** Returns whether there was a job. */
        private boolean runNext() throws IOException, InterruptedException {
            var job = waiting.pollLastAndOfferFirstTo(taken.getName(), 1, SECONDS);
            if (job == null) {
                return false;
            }
            lock.lock();
            try {
                run(job);
                lastRun = job;
            } finally {
                lock.unlock();
            }
            taken.remove(job);
            return true;
        }

        /** A command that failed may have taken effect, and Redisson repeats a blocking one without telling. */
        private void recover() {
            while (lock.isHeldByCurrentThread()) {
                lock.unlock();
            }
            if (lastRun != null) {
                taken.remove(lastRun);
            }
            while (taken.pollLastAndOfferFirstTo(WAITING) != null) {
                // Each call returns one job to the queue.
            }
        }

        private static void run(int job) throws IOException, InterruptedException {
            boolean alone = HOLDER.createNewFile();
            if (!alone) {
                Checks.append("overlaps", job);
            }
            Thread.sleep(JOB_MS);
            Checks.append("ran", job);
            if (alone) {
                Files.delete(HOLDER.toPath());
            }
        }
    }
}
