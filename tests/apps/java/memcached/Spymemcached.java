package apps;

import static apps.Checks.expect;

import java.io.IOException;
import java.net.InetSocketAddress;
import java.util.Collection;
import java.util.List;
import java.util.Map;
import java.util.stream.IntStream;
import net.spy.memcached.BinaryConnectionFactory;
import net.spy.memcached.CASMutator;
import net.spy.memcached.CASResponse;
import net.spy.memcached.DefaultConnectionFactory;
import net.spy.memcached.MemcachedClient;
import net.spy.memcached.transcoders.LongTranscoder;

final class Spymemcached implements Client {
    private final MemcachedClient client;
    private final boolean binary;

    Spymemcached(List<InetSocketAddress> servers, boolean binary) throws IOException {
        this.binary = binary;
        client = new MemcachedClient(binary ? new BinaryConnectionFactory() : new DefaultConnectionFactory(), servers);
    }

    public Object get(String key) { return client.get(key); }
    public Map<String, Object> getAll(List<String> keys) { return client.getBulk(keys); }
    public boolean set(String key, int expiry, Object value) throws Exception { return client.set(key, expiry, value).get(); }
    public boolean add(String key, Object value) throws Exception { return client.add(key, 0, value).get(); }
    public boolean replace(String key, Object value) throws Exception { return client.replace(key, 0, value).get(); }
    public boolean append(String key, String text) throws Exception { return client.append(key, text).get(); }
    public boolean prepend(String key, String text) throws Exception { return client.prepend(key, text).get(); }
    public boolean delete(String key) throws Exception { return client.delete(key).get(); }
    public boolean touch(String key, int expiry) throws Exception { return client.touch(key, expiry).get(); }
    public long casValue(String key) { return client.gets(key).getCas(); }
    public boolean cas(String key, long casValue, Object value) { return client.cas(key, casValue, value) == CASResponse.OK; }
    public long incr(String key, long by, long initial) { return client.incr(key, by, initial); }
    public long decr(String key, long by) { return client.decr(key, by); }
    public Collection<Map<String, String>> stats() { return client.getStats().values(); }
    public Collection<String> versions() { return client.getVersions().values(); }
    public void flush() throws Exception { expect(client.flush().get(), true); }
    public void close() { client.shutdown(); }

    public Map<String, Checks.Body> ownChecks() {
        return binary
                ? Map.of("queued writes", this::queuedWrites, "mutator", this::mutator, "CAS of a write", this::casOfWrite)
                : Map.of("queued writes", this::queuedWrites, "mutator", this::mutator);
    }

    /** In the binary protocol, the library merges writes that wait in its queue into a batch of quiet commands. */
    private void queuedWrites() throws Exception {
        var writes = IntStream.range(0, 1000).mapToObj(i -> client.add("queued-" + i % 500, 0, i)).toList();
        for (int i = 0; i < writes.size(); i++) {
            expect(writes.get(i).get(), i < 500);
        }
        expect(client.get("queued-499"), 499);
    }

    private void mutator() throws Exception {
        var mutator = new CASMutator<>(client, new LongTranscoder());
        Main.inThreads(4, 25, () -> mutator.cas("mutated", 1L, 0, value -> value + 1));
        expect(client.get("mutated", new LongTranscoder()), 100L);
    }

    private void casOfWrite() throws Exception {
        long casValue = client.set("versioned", 0, "a").getCas();
        expect(client.getAndTouch("versioned", 60).getCas(), casValue);
        expect(client.delete("versioned", casValue + 1).get(), false);
        expect(client.delete("versioned", casValue).get(), true);
    }
}
