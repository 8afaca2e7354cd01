package apps;

import static apps.Checks.eventually;
import static apps.Checks.expect;

import java.util.List;
import java.util.Optional;
import java.util.Set;
import java.util.concurrent.CopyOnWriteArrayList;
import org.springframework.context.event.EventListener;
import org.springframework.data.annotation.Id;
import org.springframework.data.geo.Distance;
import org.springframework.data.geo.Metrics;
import org.springframework.data.geo.Point;
import org.springframework.data.redis.core.PartialUpdate;
import org.springframework.data.redis.core.RedisHash;
import org.springframework.data.redis.core.RedisKeyExpiredEvent;
import org.springframework.data.redis.core.RedisKeyValueTemplate;
import org.springframework.data.redis.core.StringRedisTemplate;
import org.springframework.data.redis.core.TimeToLive;
import org.springframework.data.redis.core.index.GeoIndexed;
import org.springframework.data.redis.core.index.Indexed;
import org.springframework.data.repository.CrudRepository;

/** Spring Data's repositories, which keep an entity in a hash and its indexes in sets. */
final class Repositories implements Feature {
    @RedisHash("shops")
    record Shop(@Id String id, @Indexed String city, @Indexed String trade, @GeoIndexed Point location) {}

    @RedisHash("coupons")
    static class Coupon {
        @Id String id;
        @Indexed String owner;
        @TimeToLive Long seconds;

        Coupon(String id, String owner, Long seconds) {
            this.id = id;
            this.owner = owner;
            this.seconds = seconds;
        }
    }

    interface Shops extends CrudRepository<Shop, String> {
        List<Shop> findByCity(String city);

        List<Shop> findByCityAndTrade(String city, String trade);

        List<Shop> findByCityOrTrade(String city, String trade);

        List<Shop> findByLocationNear(Point point, Distance distance);
    }

    interface Coupons extends CrudRepository<Coupon, String> {}

    private static final Shop BAKER = new Shop("baker", "Rome", "food", new Point(12.49, 41.89));
    private static final Shop TAILOR = new Shop("tailor", "Rome", "clothes", new Point(12.48, 41.90));
    private static final Shop GROCER = new Shop("grocer", "Oslo", "food", new Point(10.75, 59.91));

    private final List<String> ownersOfExpired = new CopyOnWriteArrayList<>();
    private final Shops shops;
    private final Coupons coupons;
    private final RedisKeyValueTemplate entities;
    private final StringRedisTemplate redis;

    Repositories(Shops shops, Coupons coupons, RedisKeyValueTemplate entities, StringRedisTemplate redis) {
        this.shops = shops;
        this.coupons = coupons;
        this.entities = entities;
        this.redis = redis;
    }

    @EventListener
    void remember(RedisKeyExpiredEvent<?> event) {
        if (event.getValue() instanceof Coupon coupon) {
            ownersOfExpired.add(coupon.owner);
        }
    }

    @Override
    public void check(Setup setup) {
        setup.check("repository save", this::save);
        setup.check("repository queries", this::queries);
        setup.check("repository near", this::near);
        setup.check("repository update", this::update);
        setup.check("repository delete", this::delete);
        setup.check("repository time to live", this::timeToLive);
        // Spring listens to one node of a Redis Cluster, which tells only of its own keys.
        if (!setup.isCluster()) {
            setup.check("repository expired event", this::expiredEvent);
        }
    }

    private void save() {
        shops.saveAll(List.of(BAKER, TAILOR, GROCER));
        expect(shops.findById("baker"), Optional.of(BAKER));
        expect(shops.count(), 3L);
    }

    private void queries() {
        expect(Set.copyOf(shops.findByCity("Rome")), Set.of(BAKER, TAILOR));
        expect(shops.findByCityAndTrade("Rome", "food"), List.of(BAKER));
        expect(Set.copyOf(shops.findByCityOrTrade("Oslo", "clothes")), Set.of(TAILOR, GROCER));
    }

    private void near() {
        var found = shops.findByLocationNear(new Point(12.5, 41.9), new Distance(10, Metrics.KILOMETERS));
        expect(Set.copyOf(found), Set.of(BAKER, TAILOR));
    }

    private void update() {
        entities.update(new PartialUpdate<>("tailor", Shop.class).set("city", "Milan"));
        expect(shops.findByCity("Rome"), List.of(BAKER));
        expect(shops.findByCity("Milan").stream().map(Shop::trade).toList(), List.of("clothes"));
    }

    private void delete() {
        shops.deleteById("grocer");
        expect(shops.findByCity("Oslo"), List.of());
        expect(shops.count(), 2L);
        shops.deleteAll();
        expect(shops.count(), 0L);
        expect(shops.findById("baker"), Optional.empty());
    }

    private void timeToLive() {
        coupons.save(new Coupon("lasting", "ada", 600L));
        long seconds = coupons.findById("lasting").orElseThrow().seconds;
        expect(seconds > 500 && seconds <= 600, true);
    }

    /** The event has the entity from a copy that lives longer, and makes Spring clean the indexes. */
    private void expiredEvent() throws Exception {
        coupons.save(new Coupon("brief", "bob", 1L));
        eventually(() -> ownersOfExpired, List.of("bob"));
        expect(coupons.findById("brief"), Optional.empty());
        eventually(() -> redis.keys("coupons:brief*"), Set.of());
        expect(redis.hasKey("coupons:owner:bob"), false);
    }
}
