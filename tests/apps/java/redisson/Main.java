package apps;

import static apps.Checks.check;

import java.util.List;
import org.redisson.Redisson;
import org.redisson.config.Config;

/** Redisson, with no settings but addresses. Two clients stand for two instances of an application. */
public final class Main {
    private Main() {}

    public static void main(String[] arguments) {
        // Redisson's threads would keep the process alive after an error.
        try {
            switch (arguments[0]) {
                case "check" -> checkAll();
                case "work" -> jobs().work();
                case "produce" -> Checks.produce(jobs()::enqueue);
                case "count" -> System.out.println(jobs().unfinished());
                case "serve" -> Checks.serve(new ClusterRequests(Redisson.create(cluster())));
                default -> throw new IllegalArgumentException("expected check, work, produce, count or serve");
            }
            System.exit(0);
        } catch (Throwable error) {
            error.printStackTrace();
            System.exit(1);
        }
    }

    private static void checkAll() {
        Config first = single(Checks.port()), second = single(Checks.ports("OTHER_PORT").get(0));
        try (var clients = new Clients("standalone", first, second)) {
            var locks = new Locks(clients);
            var messages = new Messages(clients);
            var maps = new Maps(clients);
            var database = new Database(clients);
            // The watchdog first acts after 10 s, so the other checks run meanwhile.
            var watchdog = Clients.inBackground(locks::watchdog);
            check("lock", locks::plain);
            check("lock with a lease", locks::lease);
            check("fair lock", locks::fair);
            check("read-write lock", locks::readWrite);
            check("fenced lock", locks::fenced);
            check("semaphore", locks::semaphore);
            check("expirable permits", locks::expirablePermits);
            check("count-down latch", locks::latch);
            check("rate limiter", locks::rateLimiter);
            check("delayed queue", messages::delayedQueue);
            check("topic", messages::topic);
            check("pattern topic", messages::patternTopic);
            check("reliable topic", messages::reliableTopic);
            check("map cache with a time to live", maps::timeToLive);
            check("map cache with an idle time", maps::idleTime);
            check("map cache with a maximum size", maps::maxSize);
            check("map cache with listeners", maps::listeners);
            check("local cached map", maps::localCache);
            check("batch", maps::batch);
            check("atomic batch", maps::atomicBatch);
            check("transaction", maps::transaction);
            check("read-through", database::readThrough);
            check("write-through", database::writeThrough);
            check("write-behind", database::writeBehind);
            check("Hibernate's entity cache", () -> SecondLevelCache.entities(first, second));
            check("Hibernate's query cache", () -> SecondLevelCache.queries(first, second));
            check("lock's watchdog", watchdog::get);
        }
        checkBriefly("sentinel", sentinel());
        checkBriefly("cluster", cluster());
    }

    private static void checkBriefly(String mode, Config config) {
        check(mode + " connects", () -> {
            try (var clients = new Clients(mode, config, config)) {
                var locks = new Locks(clients);
                var messages = new Messages(clients);
                var maps = new Maps(clients);
                check(mode + " lock", locks::plain);
                check(mode + " read-write lock", locks::readWrite);
                check(mode + " fenced lock", locks::fenced);
                check(mode + " semaphore", locks::semaphore);
                check(mode + " topic", messages::topic);
                check(mode + " delayed queue", messages::delayedQueue);
                check(mode + " local cached map", maps::localCache);
                check(mode + " batch", maps::batch);
                check(mode + " transaction", maps::transaction);
                if (config.isClusterConfig()) {
                    var keys = new Keys(clients);
                    check("cluster scan", keys::scan);
                    check("cluster delete by pattern", keys::deleteByPattern);
                    check("cluster flush", keys::flush);
                }
            }
        });
    }

    private static Jobs jobs() {
        return new Jobs(Redisson.create(Checks.port() == 0 ? sentinel() : single(Checks.port())));
    }

    private static Config single(int port) {
        var config = new Config();
        config.useSingleServer().setAddress(addresses(List.of(port))[0]);
        return config;
    }

    private static Config sentinel() {
        var config = new Config();
        config.useSentinelServers().setMasterName("mymaster").addSentinelAddress(addresses(Checks.ports("SENTINEL_PORTS")));
        return config;
    }

    private static Config cluster() {
        var config = new Config();
        config.useClusterServers().addNodeAddress(addresses(Checks.ports("CLUSTER_PORTS")));
        return config;
    }

    private static String[] addresses(List<Integer> ports) {
        return ports.stream().map(port -> "redis://" + Checks.HOST + ":" + port).toArray(String[]::new);
    }
}
