package apps;

import static java.util.stream.Collectors.joining;

import java.util.Map;

enum Topology {
    STANDALONE, SENTINEL, CLUSTER;

    /** Addresses are all that the application says about its connections. */
    Map<String, Object> properties() {
        return switch (this) {
            case STANDALONE -> Map.of("spring.data.redis.host", Checks.HOST, "spring.data.redis.port", Checks.port());
            case SENTINEL -> Map.of("spring.data.redis.sentinel.master", "mymaster",
                    "spring.data.redis.sentinel.nodes", addresses("SENTINEL_PORTS"));
            case CLUSTER -> Map.of("spring.data.redis.cluster.nodes", addresses("CLUSTER_PORTS"));
        };
    }

    private static String addresses(String variable) {
        var ports = Checks.ports(variable);
        if (ports.isEmpty()) {
            // Spring would fall back to port 6379, and the checks would empty whatever listens there.
            throw new IllegalStateException(variable + " is not set");
        }
        return ports.stream().map(port -> Checks.HOST + ":" + port).collect(joining(","));
    }
}
