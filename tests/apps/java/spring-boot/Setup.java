package apps;

import java.util.Locale;

/** The client, which is `lettuce` or `jedis`, and how it finds Redis. */
record Setup(String client, Topology topology) {
    boolean isCluster() {
        return topology == Topology.CLUSTER;
    }

    boolean isLettuce() {
        return client.equals("lettuce");
    }

    void check(String name, Checks.Body body) {
        Checks.check(this + " " + name, body);
    }

    @Override
    public String toString() {
        return client + " " + topology.name().toLowerCase(Locale.ROOT);
    }
}
