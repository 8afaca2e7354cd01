package apps;

import static apps.Checks.eventually;
import static apps.Checks.expect;
import static apps.Clients.WAIT_S;
import static apps.Clients.await;
import static apps.Clients.inBackground;
import static apps.Clients.millisSince;
import static java.util.concurrent.TimeUnit.MILLISECONDS;
import static java.util.concurrent.TimeUnit.SECONDS;

import java.time.Duration;
import java.util.ArrayList;
import java.util.List;
import java.util.concurrent.CopyOnWriteArrayList;
import java.util.concurrent.FutureTask;
import java.util.concurrent.atomic.AtomicInteger;
import java.util.stream.LongStream;
import org.redisson.api.RLock;
import org.redisson.api.RateType;
import org.redisson.api.RedissonClient;

/** Locks and the other means of coordination. */
final class Locks {
    private static final int THREADS = 4;
    private static final int TURNS = 10;

    private final Clients clients;
    private final RedissonClient first, second;

    Locks(Clients clients) {
        this.clients = clients;
        first = clients.first();
        second = clients.second();
    }

    private interface Turn {
        /** Acquires something, runs the section, and releases it. */
        void take(RedissonClient client, Checks.Body section) throws Exception;
    }

    /** Lets threads of both clients take turns. Returns the most that were in the section at once. */
    private int contend(Turn turn) throws Exception {
        AtomicInteger inside = new AtomicInteger(), most = new AtomicInteger();
        var threads = new ArrayList<FutureTask<Void>>();
        for (int thread = 0; thread < THREADS; thread++) {
            var client = thread % 2 == 0 ? first : second;
            threads.add(inBackground(() -> {
                for (int i = 0; i < TURNS; i++) {
                    turn.take(client, () -> {
                        most.accumulateAndGet(inside.incrementAndGet(), Math::max);
                        Thread.sleep(5);
                        inside.decrementAndGet();
                    });
                }
            }));
        }
        await(threads);
        return most.get();
    }

    private static void holding(RLock lock, Checks.Body section) throws Exception {
        lock.lock();
        try {
            section.run();
        } finally {
            lock.unlock();
        }
    }

    void plain() throws Exception {
        var name = clients.name("lock");
        var lock = first.getLock(name);
        holding(lock, () -> {
            holding(lock, () -> expect(lock.getHoldCount(), 2));
            expect(second.getLock(name).tryLock(), false);
        });
        expect(contend((client, section) -> holding(client.getLock(name), section)), 1);
    }

    void lease() throws Exception {
        var name = clients.name("lease");
        long start = System.nanoTime();
        first.getLock(name).lock(500, MILLISECONDS);
        expect(second.getLock(name).tryLock(WAIT_S, SECONDS), true);
        expect(millisSince(start) >= 490, true);
        expect(first.getLock(name).isHeldByCurrentThread(), false);
        second.getLock(name).unlock();
    }

    void watchdog() throws Exception {
        var name = clients.name("watchdog");
        holding(first.getLock(name), () -> {
            long start = System.nanoTime();
            // The lease of 30 s is renewed after 10 s, and then ends 40 s after the start.
            eventually(() -> millisSince(start) + second.getLock(name).remainTimeToLive() > 38_000, true);
            expect(second.getLock(name).tryLock(), false);
        });
    }

    void fair() throws Exception {
        var name = clients.name("fair");
        var order = new CopyOnWriteArrayList<Integer>();
        var waiters = new ArrayList<FutureTask<Void>>();
        holding(first.getFairLock(name), () -> {
            for (int waiter : List.of(1, 2, 3, 4)) {
                var lock = (waiter % 2 == 0 ? first : second).getFairLock(name);
                waiters.add(inBackground(() -> holding(lock, () -> order.add(waiter))));
                // Only Redisson's own list tells that a waiter has got in line.
                eventually(first.getList("redisson_lock_queue:{" + name + "}")::size, waiter);
            }
        });
        await(waiters);
        expect(order, List.of(1, 2, 3, 4));
        expect(contend((client, section) -> holding(client.getFairLock(name), section)), 1);
    }

    void readWrite() throws Exception {
        var name = clients.name("read-write");
        var mine = first.getReadWriteLock(name);
        var theirs = second.getReadWriteLock(name);
        holding(mine.readLock(), () -> {
            expect(theirs.writeLock().tryLock(), false);
            expect(theirs.readLock().tryLock(), true);
        });
        expect(mine.writeLock().tryLock(), false);
        theirs.readLock().unlock();
        holding(mine.writeLock(), () -> expect(theirs.readLock().tryLock(), false));
        expect(contend((client, section) -> {
            var lock = client.getReadWriteLock(name).writeLock();
            // Redisson drops this lock's unlock message if the waiter is not parked yet, with Redis too.
            // See exceptions.toml: unlock-message-of-redisson.
            expect(lock.tryLock(WAIT_S / 2, SECONDS) || lock.tryLock(WAIT_S / 2, SECONDS), true);
            section.run();
            lock.unlock();
        }), 1);
    }

    void fenced() throws Exception {
        var tokens = new CopyOnWriteArrayList<Long>();
        expect(contend((client, section) -> {
            var lock = client.getFencedLock(clients.name("fenced"));
            tokens.add(lock.lockAndGetToken());
            section.run();
            lock.unlock();
        }), 1);
        expect(tokens, LongStream.rangeClosed(1, THREADS * TURNS).boxed().toList());
    }

    void semaphore() throws Exception {
        var name = clients.name("semaphore");
        expect(first.getSemaphore(name).trySetPermits(2), true);
        expect(first.getSemaphore(name).tryAcquire(2), true);
        expect(second.getSemaphore(name).tryAcquire(), false);
        first.getSemaphore(name).release(2);
        int most = contend((client, section) -> {
            client.getSemaphore(name).acquire();
            section.run();
            client.getSemaphore(name).release();
        });
        expect(most <= 2, true);
        expect(second.getSemaphore(name).drainPermits(), 2);
    }

    void expirablePermits() throws Exception {
        var mine = first.getPermitExpirableSemaphore(clients.name("permits"));
        var theirs = second.getPermitExpirableSemaphore(clients.name("permits"));
        expect(mine.trySetPermits(1), true);
        var expired = mine.acquire(1, SECONDS);
        expect(theirs.tryAcquire(), null);
        var permit = theirs.tryAcquire(WAIT_S, 60, SECONDS);
        expect(mine.tryRelease(expired), false);
        expect(mine.availablePermits(), 0);
        theirs.release(permit);
        expect(mine.availablePermits(), 1);
    }

    void latch() throws Exception {
        var mine = first.getCountDownLatch(clients.name("latch"));
        var theirs = second.getCountDownLatch(clients.name("latch"));
        expect(mine.trySetCount(2), true);
        var waiter = inBackground(theirs::await);
        mine.countDown();
        expect(theirs.await(200, MILLISECONDS), false);
        expect(waiter.isDone(), false);
        mine.countDown();
        await(List.of(waiter));
    }

    void rateLimiter() {
        var mine = first.getRateLimiter(clients.name("rate"));
        var theirs = second.getRateLimiter(clients.name("rate"));
        expect(mine.trySetRate(RateType.OVERALL, 5, Duration.ofSeconds(1)), true);
        long start = System.nanoTime();
        expect(mine.tryAcquire(5), true);
        expect(theirs.tryAcquire(), false);
        expect(theirs.tryAcquire(5, Checks.WAIT), true);
        expect(millisSince(start) >= 990, true);
    }
}
