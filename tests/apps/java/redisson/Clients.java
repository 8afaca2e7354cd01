package apps;

import java.util.concurrent.FutureTask;
import java.util.concurrent.TimeUnit;
import org.redisson.Redisson;
import org.redisson.api.RedissonClient;
import org.redisson.config.Config;

/** Two clients of one store. */
record Clients(String mode, RedissonClient first, RedissonClient second) implements AutoCloseable {
    static final long WAIT_S = Checks.WAIT.toSeconds();

    Clients(String mode, Config first, Config second) {
        this(mode, Redisson.create(first), Redisson.create(second));
    }

    /** The modes may share a store, so each has names of its own. */
    String name(String object) {
        return mode + "-" + object;
    }

    /** Runs in a new thread, which to Redisson's locks is another owner. */
    static FutureTask<Void> inBackground(Checks.Body body) {
        var task = new FutureTask<Void>(() -> {
            body.run();
            return null;
        });
        new Thread(task).start();
        return task;
    }

    static void await(Iterable<FutureTask<Void>> tasks) throws Exception {
        for (var task : tasks) {
            task.get(WAIT_S, TimeUnit.SECONDS);
        }
    }

    static long millisSince(long nanoTime) {
        return (System.nanoTime() - nanoTime) / 1_000_000;
    }

    @Override
    public void close() {
        first.shutdown();
        second.shutdown();
    }
}
