package apps;

import static apps.Checks.eventually;
import static apps.Checks.expect;
import static apps.Clients.WAIT_S;
import static java.util.concurrent.TimeUnit.MILLISECONDS;
import static java.util.concurrent.TimeUnit.SECONDS;

import java.util.List;
import java.util.concurrent.CopyOnWriteArrayList;
import java.util.stream.IntStream;

/** The first client sends, and the second receives. */
record Messages(Clients clients) {
    private static final List<Integer> NUMBERS = IntStream.range(0, 50).boxed().toList();

    // Its successor is only in Redisson's paid edition.
    @SuppressWarnings("deprecation")
    void delayedQueue() throws Exception {
        var name = clients.name("delayed");
        var delayed = clients.first().getDelayedQueue(clients.first().<String>getBlockingQueue(name));
        var due = clients.second().<String>getBlockingQueue(name);
        long start = System.nanoTime();
        delayed.offer("later", 1000, MILLISECONDS);
        delayed.offer("sooner", 100, MILLISECONDS);
        expect(due.poll(WAIT_S, SECONDS), "sooner");
        expect(due.poll(WAIT_S, SECONDS), "later");
        expect(Clients.millisSince(start) >= 990, true);
        delayed.destroy();
    }

    void topic() throws Exception {
        var name = clients.name("topic");
        var received = new CopyOnWriteArrayList<Integer>();
        clients.second().getTopic(name).addListener(Integer.class, (channel, number) -> received.add(number));
        NUMBERS.forEach(clients.first().getTopic(name)::publish);
        // Listeners run in a pool of threads, so they may overtake each other.
        eventually(() -> received.stream().sorted().toList(), NUMBERS);
    }

    void patternTopic() throws Exception {
        var received = new CopyOnWriteArrayList<String>();
        clients.second().getPatternTopic("news.*")
                .addListener(String.class, (pattern, channel, text) -> received.add(channel + " " + text));
        expect(clients.first().getTopic("weather.today").publish("rain"), 0L);
        expect(clients.first().getTopic("news.sport").publish("goal"), 1L);
        eventually(() -> received, List.of("news.sport goal"));
    }

    void reliableTopic() throws Exception {
        var mine = clients.first().getReliableTopic(clients.name("reliable"));
        var theirs = clients.second().getReliableTopic(clients.name("reliable"));
        var received = new CopyOnWriteArrayList<Integer>();
        theirs.addListener(Integer.class, (channel, number) -> received.add(number));
        expect(mine.countSubscribers(), 1);
        NUMBERS.forEach(mine::publish);
        eventually(() -> received, NUMBERS);
        // Redisson trims what every subscriber has received.
        eventually(() -> mine.size() < NUMBERS.size(), true);
        theirs.removeAllListeners();
    }
}
