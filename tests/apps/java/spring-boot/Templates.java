package apps;

import static apps.Checks.expect;
import static java.util.stream.Collectors.toSet;

import java.time.Duration;
import java.util.ArrayList;
import java.util.Arrays;
import java.util.Collections;
import java.util.List;
import java.util.Map;
import java.util.Set;
import java.util.UUID;
import java.util.concurrent.Callable;
import java.util.concurrent.CompletableFuture;
import java.util.concurrent.Executors;
import java.util.function.Function;
import java.util.stream.IntStream;
import org.springframework.core.NestedExceptionUtils;
import org.springframework.dao.DataAccessException;
import org.springframework.data.redis.core.RedisOperations;
import org.springframework.data.redis.core.ScanOptions;
import org.springframework.data.redis.core.SessionCallback;
import org.springframework.data.redis.core.StringRedisTemplate;
import org.springframework.data.redis.core.ZSetOperations.TypedTuple;
import org.springframework.data.redis.core.script.RedisScript;

/** RedisTemplate. Keys have no hash tags unless Redis Cluster needs them, so they lie in different shards. */
record Templates(StringRedisTemplate redis) implements Feature {
    @Override
    public void check(Setup setup) {
        setup.check("values", this::values);
        setup.check("collections", this::collections);
        setup.check("blocking pop", this::blockingPop);
        setup.check("wrong type", this::wrongType);
        setup.check("script", this::script);
        // Spring has no transactions for Redis Cluster, and pipelines and scans of all nodes only on Lettuce.
        if (!setup.isCluster()) {
            setup.check("transaction", this::transaction);
            setup.check("discarded transaction", this::discardedTransaction);
            setup.check("watched key changes", this::watchedKeyChanges);
            setup.check("concurrent transfers", this::concurrentTransfers);
        }
        // On Jedis, Spring refuses to open a transaction in a pipeline.
        if (!setup.isCluster() && setup.isLettuce()) {
            setup.check("transaction in a pipeline", this::transactionInPipeline);
        }
        if (!setup.isCluster() || setup.isLettuce()) {
            setup.check("pipeline", this::pipeline);
            setup.check("scan", this::scan);
        }
    }

    private void values() {
        var values = redis.opsForValue();
        values.multiSet(Map.of("one", "1", "two", "2"));
        expect(values.multiGet(List.of("one", "none", "two")), Arrays.asList("1", null, "2"));
        expect(values.setIfAbsent("one", "x", Duration.ofMinutes(1)), false);
        expect(values.increment("one", 0.5), 1.5);
        expect(values.getAndExpire("two", Duration.ofMinutes(1)), "2");
        expect(redis.persist("two"), true);
        expect(redis.delete(List.of("one", "two")), 2L);
    }

    private void collections() {
        redis.opsForHash().putAll("hash", Map.of("a", "1", "b", "2"));
        expect(redis.opsForHash().increment("hash", "a", 2), 3L);
        expect(redis.opsForHash().entries("hash"), Map.of("a", "3", "b", "2"));
        redis.opsForSet().add("odd", "1", "3", "9");
        redis.opsForSet().add("prime", "2", "3");
        expect(redis.opsForSet().intersect("odd", "prime"), Set.of("3"));
        var scores = List.of(TypedTuple.of("ada", 1.0), TypedTuple.of("bob", 2.5));
        redis.opsForZSet().add("scores", Set.copyOf(scores));
        expect(List.copyOf(redis.opsForZSet().rangeWithScores("scores", 0, -1)), scores);
        expect(redis.opsForZSet().popMax("scores"), scores.get(1));
    }

    private void blockingPop() throws Exception {
        var popped = CompletableFuture.supplyAsync(() -> redis.opsForList().leftPop("inbox", Checks.WAIT));
        Checks.eventually(() -> redis.getClientList().stream().anyMatch(client -> client.getFlags().contains("b")), true);
        redis.opsForList().rightPush("inbox", "hello");
        expect(popped.get(), "hello");
    }

    private void wrongType() {
        redis.opsForValue().set("text", "x");
        try {
            redis.opsForList().leftPush("text", "y");
            throw new AssertionError("pushed to a string");
        } catch (DataAccessException error) {
            expect(NestedExceptionUtils.getMostSpecificCause(error).getMessage().split(" ")[0], "WRONGTYPE");
        }
    }

    /** The comment makes the script new to the server, so Spring must recognize NOSCRIPT and send the text. */
    private void script() {
        var take = RedisScript.of("""
                if tonumber(redis.call('GET', KEYS[1])) < tonumber(ARGV[1]) then return false end
                redis.call('DECRBY', KEYS[1], ARGV[1])
                redis.call('INCRBY', KEYS[2], ARGV[1])
                return true --""" + UUID.randomUUID(), Boolean.class);
        var keys = List.of("{tea}:stock", "{tea}:sold");
        redis.opsForValue().set(keys.get(0), "5");
        expect(redis.execute(take, keys, "3"), true);
        expect(redis.execute(take, keys, "3"), false);
        expect(redis.opsForValue().multiGet(keys), List.of("2", "3"));
    }

    private void transaction() {
        var replies = redis.execute(session(it -> {
            it.multi();
            it.opsForValue().increment("orders");
            it.opsForSet().add("customers", "ada");
            it.opsForHash().put("order:1", "item", "tea");
            it.opsForHash().entries("order:1");
            it.opsForValue().get("orders");
            return it.exec();
        }));
        expect(replies, List.of(1L, 1L, true, Map.of("item", "tea"), "1"));
    }

    private void discardedTransaction() {
        expect(redis.execute(session(it -> {
            it.multi();
            it.opsForValue().set("draft", "x");
            it.discard();
            return it.hasKey("draft");
        })), false);
    }

    private void watchedKeyChanges() {
        var replies = redis.execute(session(it -> {
            it.watch(List.of("seat:1", "seat:2"));
            // Another thread gets another connection.
            CompletableFuture.runAsync(() -> redis.opsForValue().set("seat:2", "bob")).join();
            it.multi();
            it.opsForValue().set("seat:1", "ada");
            it.opsForValue().set("seat:2", "ada");
            return it.exec();
        }));
        expect(isAborted(replies), true);
        expect(redis.opsForValue().multiGet(List.of("seat:1", "seat:2")), Arrays.asList(null, "bob"));
    }

    private void concurrentTransfers() throws Exception {
        var accounts = List.of("checking", "savings");
        redis.opsForValue().multiSet(Map.of("checking", "100", "savings", "0"));
        var transfer = session(it -> {
            it.watch(accounts);
            var balances = it.opsForValue().multiGet(accounts).stream().map(Integer::valueOf).toList();
            expect(balances.get(0) + balances.get(1), 100);
            it.multi();
            it.opsForValue().set("checking", String.valueOf(balances.get(0) - 1));
            it.opsForValue().set("savings", String.valueOf(balances.get(1) + 1));
            return it.exec();
        });
        Callable<Void> untilDone = () -> {
            while (isAborted(redis.execute(transfer))) {
                Thread.yield();
            }
            return null;
        };
        var threads = Executors.newFixedThreadPool(4);
        try {
            for (var result : threads.invokeAll(Collections.nCopies(30, untilDone))) {
                result.get();
            }
        } finally {
            threads.shutdown();
        }
        expect(redis.opsForValue().multiGet(accounts), List.of("70", "30"));
    }

    private void transactionInPipeline() {
        var replies = redis.executePipelined(session(it -> {
            it.multi();
            it.opsForValue().increment("views");
            it.opsForValue().increment("clicks", 2);
            it.exec();
            it.opsForValue().get("clicks");
            return null;
        }));
        expect(replies, List.of(List.of(1L, 2L), "2"));
    }

    private void pipeline() {
        var wanted = new ArrayList<Object>();
        var replies = redis.executePipelined(session(it -> {
            for (long i = 0; i < 100; i++) {
                it.opsForValue().increment("piped:" + i, i);
                it.opsForValue().get("piped:" + i);
                wanted.addAll(List.of(i, String.valueOf(i)));
            }
            return null;
        }));
        expect(replies, wanted);
    }

    private void scan() {
        var keys = IntStream.range(0, 30).mapToObj(i -> "scanned:" + i).collect(toSet());
        keys.forEach(key -> redis.opsForValue().set(key, "x"));
        try (var cursor = redis.scan(ScanOptions.scanOptions().match("scanned:*").build())) {
            expect(cursor.stream().collect(toSet()), keys);
        }
    }

    private static boolean isAborted(List<Object> replies) {
        return replies == null || replies.isEmpty();
    }

    /** SessionCallback's method is generic, so a lambda cannot implement it. */
    private static <T> SessionCallback<T> session(Function<RedisOperations<String, String>, T> body) {
        return new SessionCallback<>() {
            @Override
            @SuppressWarnings("unchecked")
            public <K, V> T execute(RedisOperations<K, V> operations) {
                return body.apply((RedisOperations<String, String>) operations);
            }
        };
    }
}
