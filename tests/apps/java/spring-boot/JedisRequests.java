package apps;

import static java.util.stream.Collectors.toSet;

import java.util.ArrayList;
import java.util.Arrays;
import redis.clients.jedis.HostAndPort;
import redis.clients.jedis.JedisShardedPubSub;
import redis.clients.jedis.RedisClusterClient;
import redis.clients.jedis.Response;

/** Jedis's cluster client, without Spring. ../../cluster_clients.py says what it must do. */
final class JedisRequests implements Checks.Requests {
    private final RedisClusterClient redis = RedisClusterClient.create(
            Checks.ports("CLUSTER_PORTS").stream().map(port -> new HostAndPort(Checks.HOST, port)).collect(toSet()));

    @Override
    public Object answer(String verb, String[] words) {
        return switch (verb) {
            case "set" -> redis.set(words[0], words[1]);
            case "get" -> redis.get(words[0]);
            case "pipeline" -> {
                try (var pipeline = redis.pipelined()) {
                    var replies = Arrays.stream(words).map(pipeline::incr).toList();
                    pipeline.sync();
                    yield replies.stream().map(Response::get).toList();
                }
            }
            case "count" -> redis.dbSize();
            case "keys" -> redis.keys("*");
            case "scan" -> redis.scanIteration(10, "*").collect(new ArrayList<>());
            case "flush" -> redis.flushAll();
            case "subscribe" -> {
                new Thread(() -> redis.ssubscribe(new JedisShardedPubSub() {
                    @Override
                    public void onSMessage(String channel, String text) {
                        Checks.hear(text);
                    }
                }, words[0])).start();
                yield "";
            }
            case "publish" -> redis.spublish(words[0], words[1]);
            default -> throw new IllegalArgumentException(verb);
        };
    }
}
