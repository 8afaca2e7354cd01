package apps;

import io.lettuce.core.RedisURI;
import io.lettuce.core.ScanIterator;
import io.lettuce.core.cluster.RedisClusterClient;
import io.lettuce.core.cluster.api.StatefulRedisClusterConnection;
import io.lettuce.core.cluster.pubsub.StatefulRedisClusterPubSubConnection;
import io.lettuce.core.pubsub.RedisPubSubAdapter;
import java.util.Arrays;
import java.util.concurrent.CompletableFuture;

/** Lettuce's cluster client, without Spring. ../../cluster_clients.py says what it must do. */
final class LettuceRequests implements Checks.Requests {
    private final RedisClusterClient client = RedisClusterClient.create(
            Checks.ports("CLUSTER_PORTS").stream().map(port -> RedisURI.create(Checks.HOST, port)).toList());
    private final StatefulRedisClusterConnection<String, String> connection = client.connect();

    @Override
    public Object answer(String verb, String[] words) {
        var redis = connection.sync();
        return switch (verb) {
            case "set" -> redis.set(words[0], words[1]);
            case "get" -> redis.get(words[0]);
            case "pipeline" -> Arrays.stream(words).map(key -> connection.async().incr(key).toCompletableFuture()).toList()
                    .stream().map(CompletableFuture::join).toList();
            case "count" -> redis.dbsize();
            case "keys" -> redis.keys("*");
            case "scan" -> ScanIterator.scan(redis).stream().toList();
            case "flush" -> redis.flushall();
            case "subscribe" -> {
                subscriber().sync().ssubscribe(words[0]);
                yield "";
            }
            case "publish" -> redis.spublish(words[0], words[1]);
            case "watch" -> subscriber().sync().upstream().commands().subscribe(words[0]);
            default -> throw new IllegalArgumentException(verb);
        };
    }

    private StatefulRedisClusterPubSubConnection<String, String> subscriber() {
        var subscriber = client.connectPubSub();
        subscriber.setNodeMessagePropagation(true);
        subscriber.addListener(new RedisPubSubAdapter<>() {
            @Override
            public void message(String channel, String text) {
                Checks.hear(text);
            }

            @Override
            public void smessage(String channel, String text) {
                Checks.hear(text);
            }
        });
        return subscriber;
    }
}
