package apps;

import static apps.Checks.eventually;
import static apps.Checks.expect;

import java.time.Duration;
import java.util.Collections;
import java.util.Set;
import java.util.concurrent.Callable;
import java.util.concurrent.Executors;
import java.util.concurrent.atomic.AtomicInteger;
import org.springframework.boot.cache.autoconfigure.RedisCacheManagerBuilderCustomizer;
import org.springframework.cache.annotation.CacheEvict;
import org.springframework.cache.annotation.CachePut;
import org.springframework.cache.annotation.Cacheable;
import org.springframework.data.redis.cache.RedisCacheConfiguration;
import org.springframework.data.redis.cache.RedisCacheManager.RedisCacheManagerBuilder;
import org.springframework.data.redis.core.StringRedisTemplate;

/** Spring Cache. On Lettuce it writes in the background, so the checks wait for each write to arrive. */
record Caching(Prices prices, StringRedisTemplate redis) implements Feature {
    /** Each load gives a new number, so an equal one has come from the cache. */
    static class Prices {
        private final AtomicInteger loads = new AtomicInteger();

        @Cacheable("prices")
        public int get(String item) {
            return loads.incrementAndGet();
        }

        @Cacheable(cacheNames = "prices", sync = true)
        public int getOnce(String item) {
            return loads.incrementAndGet();
        }

        @Cacheable("offers")
        public int offer(String item) {
            return loads.incrementAndGet();
        }

        @CachePut(cacheNames = "prices", key = "#item")
        public int put(String item, int price) {
            return price;
        }

        @CacheEvict("prices")
        public void evict(String item) {}

        @CacheEvict(cacheNames = "prices", allEntries = true)
        public void evictAll() {}
    }

    static class ShortOffers implements RedisCacheManagerBuilderCustomizer {
        @Override
        public void customize(RedisCacheManagerBuilder builder) {
            builder.withCacheConfiguration("offers", RedisCacheConfiguration.defaultCacheConfig().entryTtl(Duration.ofSeconds(1)));
        }
    }

    @Override
    public void check(Setup setup) {
        setup.check("cache hit", this::hit);
        setup.check("cache sync", this::sync);
        setup.check("cache put", this::put);
        setup.check("cache evict", this::evict);
        setup.check("cache evict all", this::evictAll);
        setup.check("cache expiry", this::expiry);
    }

    private int cached(String item) throws Exception {
        int price = prices.get(item);
        eventually(() -> redis.hasKey("prices::" + item), true);
        return price;
    }

    private void hit() throws Exception {
        expect(cached("tea"), prices.get("tea"));
        long seconds = redis.getExpire("prices::tea");
        expect(seconds > 500 && seconds <= 600, true);
    }

    /** The default writer takes no lock, so `sync` promises only that a stored value is shared. */
    private void sync() throws Exception {
        int price = prices.getOnce("rice");
        eventually(() -> redis.hasKey("prices::rice"), true);
        var threads = Executors.newCachedThreadPool();
        try {
            for (var result : threads.invokeAll(Collections.<Callable<Integer>>nCopies(4, () -> prices.getOnce("rice")))) {
                expect(result.get(), price);
            }
        } finally {
            threads.shutdown();
        }
    }

    private void put() throws Exception {
        cached("salt");
        prices.put("salt", -1);
        eventually(() -> prices.get("salt"), -1);
    }

    private void evict() throws Exception {
        int milk = cached("milk");
        int eggs = cached("eggs");
        prices.evict("milk");
        eventually(() -> redis.hasKey("prices::milk"), false);
        expect(cached("milk") == milk, false);
        expect(prices.get("eggs"), eggs);
    }

    private void evictAll() throws Exception {
        for (int i = 0; i < 20; i++) {
            prices.get("item" + i);
        }
        eventually(() -> redis.keys("prices::item*").size(), 20);
        redis.opsForValue().set("pricey", "kept");
        prices.evictAll();
        eventually(() -> redis.keys("price*"), Set.of("pricey"));
    }

    private void expiry() throws Exception {
        prices.offer("tea");
        eventually(() -> redis.hasKey("offers::tea"), true);
        eventually(() -> redis.hasKey("offers::tea"), false);
    }
}
