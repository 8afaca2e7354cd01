package apps;

import static org.springframework.data.redis.connection.RedisListCommands.Direction.LEFT;
import static org.springframework.data.redis.connection.RedisListCommands.Direction.RIGHT;

import java.time.Duration;
import java.util.UUID;
import java.util.function.Supplier;
import org.springframework.boot.autoconfigure.ImportAutoConfiguration;
import org.springframework.boot.data.redis.autoconfigure.DataRedisAutoConfiguration;
import org.springframework.core.NestedExceptionUtils;
import org.springframework.dao.DataAccessException;
import org.springframework.data.redis.core.StringRedisTemplate;

/** A reliable queue: a worker moves a job to a list of its own, and removes it from there once it has run. */
@ImportAutoConfiguration(DataRedisAutoConfiguration.class)
class Jobs {
    private static final String WAITING = "spring:jobs:waiting";
    /** A set with the names of the workers' lists. */
    private static final String WORKERS = "spring:jobs:workers";
    private static final Duration POLL = Duration.ofSeconds(5);

    private final StringRedisTemplate redis;

    Jobs(StringRedisTemplate redis) {
        this.redis = redis;
    }

    void enqueue(int job) {
        redis.opsForList().rightPush(WAITING, String.valueOf(job));
    }

    void work() throws InterruptedException {
        var taken = "spring:jobs:taken:" + UUID.randomUUID();
        retry(() -> redis.opsForSet().add(WORKERS, taken));
        while (true) {
            var job = retry(() -> take(taken));
            if (job != null) {
                Checks.append("ran", job);
                retry(() -> redis.opsForList().remove(taken, 1, job));
            }
        }
    }

    /** Counts the waiting jobs first, so that a job which moves meanwhile is not missed. */
    long unfinished() {
        var lists = redis.opsForList();
        return lists.size(WAITING) + redis.opsForSet().members(WORKERS).stream().mapToLong(lists::size).sum();
    }

    /** A move whose reply was lost has left its job in the worker's list, even if Lettuce hid that by resending. */
    private String take(String taken) {
        var job = redis.opsForList().getFirst(taken);
        return job != null ? job : redis.opsForList().move(WAITING, LEFT, taken, RIGHT, POLL);
    }

    private static <T> T retry(Supplier<T> command) throws InterruptedException {
        while (true) {
            try {
                return command.get();
            } catch (DataAccessException error) {
                Checks.append("errors", NestedExceptionUtils.getMostSpecificCause(error));
                Thread.sleep(500);
            }
        }
    }
}
