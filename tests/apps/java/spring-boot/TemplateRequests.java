package apps;

import java.util.Arrays;
import org.springframework.boot.autoconfigure.ImportAutoConfiguration;
import org.springframework.boot.data.redis.autoconfigure.DataRedisAutoConfiguration;
import org.springframework.data.redis.core.RedisCallback;
import org.springframework.data.redis.core.ScanOptions;
import org.springframework.data.redis.core.StringRedisTemplate;

/** RedisTemplate in cluster mode. ../../cluster_clients.py says what it must do. */
@ImportAutoConfiguration(DataRedisAutoConfiguration.class)
record TemplateRequests(StringRedisTemplate redis) implements Checks.Requests {
    @Override
    public Object answer(String verb, String[] words) {
        return switch (verb) {
            case "set" -> {
                redis.opsForValue().set(words[0], words[1]);
                yield "";
            }
            case "get" -> redis.opsForValue().get(words[0]);
            case "pipeline" -> redis.executePipelined((RedisCallback<?>) connection -> {
                Arrays.stream(words).forEach(key -> connection.stringCommands().incr(key.getBytes()));
                return null;
            });
            case "count" -> redis.execute((RedisCallback<?>) connection -> connection.serverCommands().dbSize());
            case "keys" -> redis.keys("*");
            case "scan" -> {
                try (var cursor = redis.scan(ScanOptions.NONE)) {
                    yield cursor.stream().toList();
                }
            }
            case "flush" -> redis.execute((RedisCallback<?>) connection -> {
                connection.serverCommands().flushAll();
                return "";
            });
            default -> throw new IllegalArgumentException(verb);
        };
    }
}
