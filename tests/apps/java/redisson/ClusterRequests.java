package apps;

import java.util.Arrays;
import org.redisson.api.RedissonClient;
import org.redisson.client.codec.StringCodec;

/** Redisson in cluster mode. It never sends KEYS. ../../cluster_clients.py says what it must do. */
record ClusterRequests(RedissonClient redisson) implements Checks.Requests {
    @Override
    public Object answer(String verb, String[] words) {
        return switch (verb) {
            case "set" -> {
                redisson.getBucket(words[0], StringCodec.INSTANCE).set(words[1]);
                yield "";
            }
            case "get" -> redisson.getBucket(words[0], StringCodec.INSTANCE).get();
            case "pipeline" -> {
                var batch = redisson.createBatch();
                Arrays.stream(words).forEach(key -> batch.getAtomicLong(key).incrementAndGetAsync());
                yield batch.execute().getResponses();
            }
            case "count" -> redisson.getKeys().count();
            case "scan" -> redisson.getKeys().getKeysStream().toList();
            case "flush" -> {
                redisson.getKeys().flushall();
                yield "";
            }
            case "subscribe" -> redisson.getShardedTopic(words[0], StringCodec.INSTANCE)
                    .addListener(String.class, (channel, text) -> Checks.hear(text));
            case "publish" -> redisson.getShardedTopic(words[0], StringCodec.INSTANCE).publish(words[1]);
            // Redisson knows this channel by its name, and subscribes at every master.
            case "watch" -> redisson.getPatternTopic(words[0], StringCodec.INSTANCE)
                    .addListener(String.class, (pattern, channel, key) -> Checks.hear(key));
            default -> throw new IllegalArgumentException(verb);
        };
    }
}
