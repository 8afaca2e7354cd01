package apps;

import static apps.Checks.eventually;
import static apps.Checks.expect;
import static java.util.concurrent.TimeUnit.MILLISECONDS;
import static java.util.concurrent.TimeUnit.SECONDS;

import java.util.List;
import java.util.Map;
import java.util.Set;
import java.util.concurrent.Callable;
import java.util.concurrent.ConcurrentHashMap;
import java.util.stream.IntStream;
import org.redisson.api.BatchOptions;
import org.redisson.api.BatchOptions.ExecutionMode;
import org.redisson.api.RMapCache;
import org.redisson.api.TransactionOptions;
import org.redisson.api.map.event.EntryCreatedListener;
import org.redisson.api.map.event.EntryExpiredListener;
import org.redisson.api.map.event.EntryRemovedListener;
import org.redisson.api.map.event.EntryUpdatedListener;
import org.redisson.api.options.LocalCachedMapOptions;

/** Caches, batches and transactions. With Sentinel or a cluster Redisson reads from replicas, which may lag. */
record Maps(Clients clients) {
    private RMapCache<String, String> mine(String name) {
        return clients.first().getMapCache(clients.name(name));
    }

    private RMapCache<String, String> theirs(String name) {
        return clients.second().getMapCache(clients.name(name));
    }

    void timeToLive() throws Exception {
        mine("ttl").put("lasting", "a");
        mine("ttl").put("brief", "b", 1, SECONDS);
        expect(theirs("ttl").get("brief"), "b");
        eventually(theirs("ttl")::readAllMap, Map.of("lasting", "a"));
    }

    void idleTime() throws Exception {
        mine("idle").put("used", "a", 0, SECONDS, 1, SECONDS);
        mine("idle").put("unused", "b", 0, SECONDS, 1, SECONDS);
        // Asking for the time that is left does not count as a use.
        eventually(() -> {
            expect(theirs("idle").get("used"), "a");
            return theirs("idle").remainTimeToLive("unused") < 0;
        }, true);
        expect(theirs("idle").readAllMap(), Map.of("used", "a"));
    }

    void maxSize() throws Exception {
        var cache = mine("bounded");
        cache.setMaxSize(2);
        cache.put("older", "a");
        cache.put("newer", "b");
        // Redisson records uses by the millisecond.
        Thread.sleep(2);
        theirs("bounded").get("older");
        cache.put("newest", "c");
        expect(theirs("bounded").readAllKeySet(), Set.of("older", "newest"));
    }

    void listeners() throws Exception {
        Set<String> events = ConcurrentHashMap.newKeySet();
        var heard = theirs("events");
        heard.addListener((EntryCreatedListener<String, String>) it -> events.add("created " + it.getValue()));
        heard.addListener((EntryUpdatedListener<String, String>)
                it -> events.add(it.getOldValue() + " to " + it.getValue()));
        heard.addListener((EntryRemovedListener<String, String>) it -> events.add("removed " + it.getKey()));
        heard.addListener((EntryExpiredListener<String, String>) it -> events.add("expired " + it.getValue()));
        var cache = mine("events");
        cache.put("key", "a");
        cache.put("key", "b");
        cache.remove("key");
        eventually(() -> events, Set.of("created a", "a to b", "removed key"));
        events.clear();
        // One script announces all that have expired, and stops if PUBLISH says that nobody listens.
        cache.putAll(Map.of("one", "c", "other", "d"), 100, MILLISECONDS);
        eventually(() -> events, Set.of("created c", "created d", "expired c", "expired d"));
    }

    void localCache() throws Exception {
        var name = clients.name("local");
        var mine = clients.first().getLocalCachedMap(LocalCachedMapOptions.<String, String>name(name));
        var theirs = clients.second().getLocalCachedMap(LocalCachedMapOptions.<String, String>name(name));
        theirs.put("key", "old");
        // A plain map tells no local cache of its change, which shows where the next read comes from.
        clients.first().getMap(name).put("key", "unannounced");
        expect(theirs.get("key"), "old");
        mine.put("key", "new");
        eventually(theirs::getCachedMap, Map.of());
        // Redisson reads from each replica in turn, and would keep the value of one that is behind.
        Callable<String> reload = () -> {
            theirs.getCachedMap().clear();
            return theirs.get("key");
        };
        eventually(reload, "new");
        expect(theirs.getCachedMap(), Map.of("key", "new"));
        mine.remove("key");
        eventually(theirs::getCachedMap, Map.of());
        eventually(reload, null);
    }

    void batch() throws Exception {
        var batch = clients.first().createBatch();
        var numbers = IntStream.range(0, 200).mapToObj(Long::valueOf).toList();
        numbers.forEach(number -> batch.getAtomicLong(clients.name("batch-" + number)).addAndGetAsync(number));
        expect(batch.execute().getResponses(), numbers);
        eventually(clients.second().getAtomicLong(clients.name("batch-199"))::get, 199L);
    }

    void atomicBatch() {
        for (var mode : List.of(ExecutionMode.IN_MEMORY_ATOMIC, ExecutionMode.REDIS_WRITE_ATOMIC)) {
            var batch = clients.first().createBatch(BatchOptions.defaults().executionMode(mode));
            batch.getAtomicLong(clients.name("count-" + mode)).incrementAndGetAsync();
            batch.getMapCache(clients.name("cache-" + mode)).fastPutAsync("key", "value", 60, SECONDS);
            batch.getMap(clients.name("map-" + mode)).putAsync("key", "old");
            batch.getMap(clients.name("map-" + mode)).putAsync("key", "new");
            expect(batch.execute().getResponses().toString(), "[1, true, null, old]");
            expect(theirs("cache-" + mode).get("key"), "value");
        }
    }

    void transaction() throws Exception {
        // In a cluster, the keys of a transaction must share a slot.
        String accounts = clients.name("{bank}-accounts"), note = clients.name("{bank}-note");
        var undone = clients.first().createTransaction(TransactionOptions.defaults());
        undone.getMap(accounts).put("ann", 1);
        undone.getMap(accounts).put("bob", 1);
        undone.rollback();
        var done = clients.first().createTransaction(TransactionOptions.defaults());
        done.getMap(accounts).put("ann", 2);
        done.getBucket(note).set("paid");
        expect(done.getMap(accounts).get("ann"), 2);
        expect(clients.second().getMap(accounts).readAllMap(), Map.of());
        done.commit();
        eventually(clients.second().getMap(accounts)::readAllMap, Map.of("ann", 2));
        eventually(clients.second().getBucket(note)::get, "paid");
    }
}
