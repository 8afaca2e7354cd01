package apps;

/** A bean that checks one part of Spring. */
interface Feature {
    void check(Setup setup);
}
