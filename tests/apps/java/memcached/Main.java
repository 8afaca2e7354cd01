package apps;

import static apps.Checks.eventually;
import static apps.Checks.expect;

import java.io.Serializable;
import java.net.InetSocketAddress;
import java.time.Instant;
import java.util.Collections;
import java.util.Date;
import java.util.HashMap;
import java.util.List;
import java.util.Map;
import java.util.Random;
import java.util.TreeMap;
import java.util.concurrent.Callable;
import java.util.concurrent.Executors;
import java.util.stream.IntStream;

/** The same checks for spymemcached and xmemcached, whichever the first argument names, with their default settings. */
public final class Main {
    private record Order(int id, List<String> items) implements Serializable {}

    private final Client client;
    /** Knows only one node, so it also shows that a write is seen whichever node took it. */
    private final Client other;
    private final int servers;

    private Main(String library, List<Integer> ports, boolean binary) throws Exception {
        client = connect(library, ports, binary);
        other = connect(library, Checks.ports("OTHER_PORT"), binary);
        servers = ports.size();
    }

    public static void main(String[] arguments) throws Exception {
        for (var protocol : List.of("text", "binary")) {
            new Main(arguments[0], Checks.ports("PORT"), protocol.equals("binary")).run(protocol + ", one node");
            new Main(arguments[0], Checks.ports("PORTS"), protocol.equals("binary")).run(protocol + ", all nodes");
        }
    }

    private static Client connect(String library, List<Integer> ports, boolean binary) throws Exception {
        var addresses = ports.stream().map(port -> new InetSocketAddress(Checks.HOST, port)).toList();
        return library.equals("spymemcached") ? new Spymemcached(addresses, binary) : new Xmemcached(addresses, binary);
    }

    private void run(String mode) throws Exception {
        var checks = new TreeMap<>(client.ownChecks());
        checks.put("conditional writes", this::conditionalWrites);
        checks.put("append and prepend", this::appendAndPrepend);
        checks.put("cas", this::cas);
        checks.put("counters", this::counters);
        checks.put("expiry and touch", this::expiryAndTouch);
        checks.put("bulk get", this::bulkGet);
        checks.put("shared by threads", this::sharedByThreads);
        checks.put("types", this::types);
        checks.put("large values", this::largeValues);
        checks.put("stats", this::stats);
        checks.put("version", this::version);
        checks.forEach((name, body) -> Checks.check(mode + ": " + name, body));
        // Last, so that the next mode finds no keys.
        Checks.check(mode + ": flush", this::flush);
        client.close();
        other.close();
    }

    static void inThreads(int threads, int times, Checks.Body body) throws Exception {
        Callable<Void> repeat = () -> {
            for (int i = 0; i < times; i++) {
                body.run();
            }
            return null;
        };
        var pool = Executors.newFixedThreadPool(threads);
        var results = pool.invokeAll(Collections.nCopies(threads, repeat));
        pool.shutdown();
        for (var result : results) {
            result.get();
        }
    }

    private void conditionalWrites() throws Exception {
        expect(client.replace("name", "a"), false);
        expect(client.add("name", "b"), true);
        expect(other.add("name", "c"), false);
        expect(other.get("name"), "b");
        expect(client.replace("name", "d"), true);
        expect(other.get("name"), "d");
        expect(client.delete("name"), true);
        expect(other.delete("name"), false);
        expect(client.get("name"), null);
    }

    private void appendAndPrepend() throws Exception {
        expect(client.append("log", "x"), false);
        client.set("log", 0, "b");
        expect(client.append("log", "c"), true);
        expect(other.prepend("log", "a"), true);
        expect(client.get("log"), "abc");
    }

    private void cas() throws Exception {
        client.set("stock", 0, 10);
        long seen = client.casValue("stock");
        expect(other.cas("stock", seen, 9), true);
        expect(client.cas("stock", seen, 8), false);
        expect(client.get("stock"), 9);
        seen = client.casValue("stock");
        other.delete("stock");
        expect(client.cas("stock", seen, 8), false);
    }

    private void counters() throws Exception {
        expect(client.incr("visits", 1, 5), 5L);
        inThreads(4, 50, () -> client.incr("visits", 1, 0));
        expect(other.decr("visits", 5), 200L);
        expect(client.decr("visits", 1000), 0L);
    }

    private void expiryAndTouch() throws Exception {
        client.set("kept", 2, "x");
        expect(client.touch("kept", 600), true);
        client.set("relative", 2, "x");
        client.set("absolute", (int) Instant.now().getEpochSecond() + 3, "x");
        expect(client.getAll(List.of("relative", "absolute")).size(), 2);
        client.set("shortened", 0, "x");
        client.touch("shortened", 1);
        eventually(() -> other.getAll(List.of("kept", "relative", "absolute", "shortened")), Map.of("kept", "x"));
        expect(client.touch("relative", 600), false);
    }

    private void bulkGet() throws Exception {
        var keys = IntStream.range(0, 1500).mapToObj(i -> "bulk-" + i).toList();
        var stored = new HashMap<String, Object>();
        for (int i = 0; i < keys.size(); i += 10) {
            client.set(keys.get(i), 0, i);
            stored.put(keys.get(i), i);
        }
        expect(client.getAll(keys), stored);
        expect(other.getAll(keys), stored);
    }

    /** Both libraries merge the reads of different threads into one request. */
    private void sharedByThreads() throws Exception {
        inThreads(16, 20, () -> {
            var key = Thread.currentThread().getName();
            long value = System.nanoTime();
            client.set(key, 0, value);
            expect(client.get(key), value);
            expect(client.get("missing"), null);
        });
    }

    /** The type is in the item's flags. */
    private void types() throws Exception {
        for (var value : List.of("", "größe\r\nEND\r\n", -1, 1L << 40, 0.5, true, new Date(), new byte[] {0, -1},
                new Order(7, List.of("tea", "milk")))) {
            expect(client.set("typed", 0, value), true);
            expect(other.get("typed"), value);
        }
    }

    /** The libraries compress large values. The text then shrinks, and the noise stays just below the limit of 1 MiB. */
    private void largeValues() throws Exception {
        var noise = new byte[1_000_000];
        new Random(1).nextBytes(noise);
        for (var value : List.of(noise, "some text ".repeat(300_000))) {
            expect(client.set("large", 0, value), true);
            expect(other.get("large"), value);
        }
    }

    private void stats() throws Exception {
        expect(client.stats().size(), servers);
        client.set("counted", 0, "x");
        long hits = total("get_hits"), misses = total("get_misses"), sets = total("cmd_set");
        client.set("counted", 0, "y");
        client.getAll(List.of("counted", "missing", "absent"));
        expect(List.of(total("get_hits") - hits, total("get_misses") - misses, total("cmd_set") - sets), List.of(1L, 2L, 1L));
        eventually(() -> total("curr_items") > 0 && total("bytes") > 0, true);
    }

    private long total(String statistic) throws Exception {
        return client.stats().stream().mapToLong(it -> Long.parseLong(it.get(statistic))).sum();
    }

    /** Asks one node, because in the binary protocol xmemcached returns when half of several have answered. */
    private void version() throws Exception {
        expect(other.versions().stream().map(it -> it.matches("1\\.\\d+\\.\\d+.*")).toList(), List.of(true));
    }

    private void flush() throws Exception {
        client.set("flushed", 0, "x");
        client.flush();
        expect(other.get("flushed"), null);
        client.set("flushed", 0, "y");
        expect(other.get("flushed"), "y");
    }
}
