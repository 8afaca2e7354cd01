package apps;

import static apps.Checks.expect;

import java.io.IOException;
import java.net.InetSocketAddress;
import java.util.Collection;
import java.util.List;
import java.util.Map;
import net.rubyeye.xmemcached.MemcachedClient;
import net.rubyeye.xmemcached.XMemcachedClientBuilder;
import net.rubyeye.xmemcached.command.BinaryCommandFactory;

final class Xmemcached implements Client {
    private final MemcachedClient client;

    Xmemcached(List<InetSocketAddress> servers, boolean binary) throws IOException {
        var builder = new XMemcachedClientBuilder(servers);
        if (binary) {
            builder.setCommandFactory(new BinaryCommandFactory());
        }
        client = builder.build();
    }

    public Object get(String key) throws Exception { return client.get(key); }
    public Map<String, Object> getAll(List<String> keys) throws Exception { return client.get(keys); }
    public boolean set(String key, int expiry, Object value) throws Exception { return client.set(key, expiry, value); }
    public boolean add(String key, Object value) throws Exception { return client.add(key, 0, value); }
    public boolean replace(String key, Object value) throws Exception { return client.replace(key, 0, value); }
    public boolean append(String key, String text) throws Exception { return client.append(key, text); }
    public boolean prepend(String key, String text) throws Exception { return client.prepend(key, text); }
    public boolean delete(String key) throws Exception { return client.delete(key); }
    public boolean touch(String key, int expiry) throws Exception { return client.touch(key, expiry); }
    public long casValue(String key) throws Exception { return client.gets(key).getCas(); }
    public boolean cas(String key, long casValue, Object value) throws Exception { return client.cas(key, 0, value, casValue); }
    public long incr(String key, long by, long initial) throws Exception { return client.incr(key, by, initial); }
    public long decr(String key, long by) throws Exception { return client.decr(key, by); }
    public Collection<Map<String, String>> stats() throws Exception { return client.getStats().values(); }
    public Collection<String> versions() throws Exception { return client.getVersions().values(); }
    public void flush() throws Exception { client.flushAll(); }
    public void close() throws IOException { client.shutdown(); }

    public Map<String, Checks.Body> ownChecks() {
        return Map.of("writes without replies", this::writesWithoutReplies, "namespaces", this::namespaces);
    }

    private void writesWithoutReplies() throws Exception {
        client.setWithNoReply("silent", 0, "1");
        client.addWithNoReply("silent", 0, "ignored");
        client.appendWithNoReply("silent", "0");
        for (int i = 0; i < 500; i++) {
            client.incrWithNoReply("silent", 1);
        }
        expect(get("silent"), "510");
        client.deleteWithNoReply("silent");
        expect(get("silent"), null);
    }

    private void namespaces() throws Exception {
        client.withNamespace("tenant", it -> it.set("plan", 0, "gold"));
        expect(client.withNamespace("tenant", it -> it.get("plan")), "gold");
        client.invalidateNamespace("tenant");
        expect(client.withNamespace("tenant", it -> it.get("plan")), null);
    }
}
