package apps;

import static apps.Checks.expect;

import java.util.List;
import java.util.Set;
import org.springframework.data.redis.connection.RedisConnectionFactory;
import org.springframework.data.redis.connection.RedisServer;
import org.springframework.data.redis.core.StringRedisTemplate;
import tools.jackson.databind.json.JsonMapper;

/** Actuator's health, and the replies about the server that Spring parses. */
record Server(RedisConnectionFactory factory, StringRedisTemplate redis, Browser browser) implements Feature {
    private static final int SLOTS = 16384;

    @Override
    public void check(Setup setup) {
        // This comes first, because it also removes what the previous setup has left.
        setup.check("flush", this::flush);
        setup.check("health", () -> health(setup));
        setup.check("client list", () -> clientList(setup));
        switch (setup.topology()) {
            case STANDALONE -> {}
            case SENTINEL -> setup.check("masters", this::masters);
            case CLUSTER -> setup.check("nodes", this::nodes);
        }
    }

    private void flush() {
        try (var connection = factory.getConnection()) {
            redis.opsForValue().set("leftover", "1");
            connection.serverCommands().flushDb();
            expect(redis.keys("*"), Set.of());
            List.of("a", "b", "c").forEach(key -> redis.opsForValue().set(key, "1"));
            expect(connection.serverCommands().dbSize(), 3L);
        }
    }

    private void health(Setup setup) throws Exception {
        var health = JsonMapper.shared().readTree(browser.get("/actuator/health/redis"));
        expect(health.at("/status").asString(), "UP");
        if (setup.isCluster()) {
            expect(health.at("/details/slots_up").asInt(), SLOTS);
            expect(health.at("/details/slots_fail").asInt(), 0);
        } else {
            expect(health.at("/details/version").asString().matches("\\d+\\.\\d+\\.\\d+"), true);
        }
    }

    private void clientList(Setup setup) {
        var clients = redis.getClientList();
        expect(clients.isEmpty(), false);
        for (var client : clients) {
            expect(client.getAddressPort().startsWith(Checks.HOST), true);
            expect(client.getDatabaseId(), 0L);
            expect(client.getAge() >= client.getIdle(), true);
        }
        // See exceptions.toml: listener-of-spring.
        // Spring Session listens to patterns. In a cluster it may do so on a replica, which this list leaves out.
        if (!setup.isCluster()) {
            expect(clients.stream().anyMatch(client -> client.getPatternSubscrbtions() > 0), true);
        }
    }

    private void masters() throws Exception {
        try (var sentinel = factory.getSentinelConnection()) {
            var masters = List.copyOf(sentinel.masters());
            expect(masters.stream().map(RedisServer::getName).toList(), List.of("mymaster"));
            var master = masters.get(0);
            expect(master.isMaster(), true);
            expect(master.getQuorum() > 0, true);
            expect((long) sentinel.replicas(master).size(), master.getNumberReplicas());
        }
    }

    private void nodes() {
        try (var cluster = factory.getClusterConnection()) {
            int slots = 0;
            for (var node : cluster.clusterGetNodes()) {
                slots += node.getSlotRange().getSlots().size();
                expect(cluster.ping(node), "PONG");
            }
            expect(slots, SLOTS);
        }
    }
}
