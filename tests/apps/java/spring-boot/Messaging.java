package apps;

import static apps.Checks.eventually;
import static apps.Checks.expect;

import java.time.Duration;
import java.util.List;
import java.util.Map;
import java.util.concurrent.CopyOnWriteArrayList;
import org.springframework.beans.factory.annotation.Qualifier;
import org.springframework.data.domain.Range;
import org.springframework.data.redis.connection.MessageListener;
import org.springframework.data.redis.connection.stream.Consumer;
import org.springframework.data.redis.connection.stream.MapRecord;
import org.springframework.data.redis.connection.stream.ReadOffset;
import org.springframework.data.redis.connection.stream.StreamOffset;
import org.springframework.data.redis.core.StringRedisTemplate;
import org.springframework.data.redis.listener.RedisMessageListenerContainer;
import org.springframework.data.redis.listener.Topic;
import org.springframework.data.redis.stream.StreamMessageListenerContainer;
import org.springframework.data.redis.stream.StreamMessageListenerContainer.StreamMessageListenerContainerOptions;

/** The listener containers for channels and for streams. */
record Messaging(StringRedisTemplate redis, @Qualifier("redisMessageListenerContainer") RedisMessageListenerContainer listeners)
        implements Feature {
    private static final String GROUP = "billing";
    private static final Consumer ADA = Consumer.from(GROUP, "ada");

    @Override
    public void check(Setup setup) {
        setup.check("channel listener", () -> listener(Topic.channel("news"), "news"));
        setup.check("pattern listener", () -> listener(Topic.pattern("sport.*"), "sport.chess"));
        setup.check("stream listener", this::streamListener);
        setup.check("stream claim", this::streamClaim);
    }

    private void listener(Topic topic, String channel) throws Exception {
        var received = new CopyOnWriteArrayList<String>();
        MessageListener listener = (message, pattern) -> received.add(message.toString());
        listeners.addMessageListener(listener, topic);
        redis.convertAndSend(channel, "hello");
        eventually(() -> received, List.of("hello"));
    }

    private void streamListener() throws Exception {
        var streams = redis.opsForStream();
        streams.createGroup("sales", GROUP);
        // The default of 2 s is also the time after which Jedis gives up on a reply.
        var options = StreamMessageListenerContainerOptions.builder().pollTimeout(Duration.ofMillis(200)).build();
        var container = StreamMessageListenerContainer.create(redis.getRequiredConnectionFactory(), options);
        var received = new CopyOnWriteArrayList<String>();
        var subscription = container.receive(ADA, StreamOffset.create("sales", ReadOffset.lastConsumed()), sale -> {
            received.add(sale.getValue().get("item"));
            streams.acknowledge(GROUP, sale);
        });
        container.start();
        try {
            expect(subscription.await(Checks.WAIT), true);
            var items = List.of("tea", "rice", "salt");
            items.forEach(item -> streams.add("sales", Map.of("item", item)));
            eventually(() -> received, items);
            eventually(() -> streams.pending("sales", GROUP).getTotalPendingMessages(), 0L);
        } finally {
            container.stop();
        }
    }

    @SuppressWarnings("unchecked")
    private void streamClaim() {
        var streams = redis.opsForStream();
        streams.createGroup("refunds", GROUP);
        var id = streams.add("refunds", Map.of("item", "tea"));
        expect(streams.read(ADA, StreamOffset.create("refunds", ReadOffset.lastConsumed())).size(), 1);
        var claimed = streams.claim("refunds", GROUP, "bob", Duration.ZERO, id);
        expect(claimed.stream().map(MapRecord::getValue).toList(), List.of(Map.of("item", "tea")));
        var pending = streams.pending("refunds", GROUP, Range.unbounded(), 10).get(0);
        expect(List.of(pending.getId(), pending.getConsumerName(), pending.getTotalDeliveryCount()), List.of(id, "bob", 2L));
        expect(streams.info("refunds").lastGeneratedId(), id.getValue());
        expect(streams.groups("refunds").get(0).pendingCount(), 1L);
        expect(streams.consumers("refunds", GROUP).stream().map(it -> it.consumerName()).toList(), List.of("ada", "bob"));
    }
}
