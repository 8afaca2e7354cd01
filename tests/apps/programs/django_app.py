"""Django's own cache backends, also behind `cache_page` and sessions. The first argument names one."""

import sys

import django
from checks import HOST, PORTS, URL, eventually, expect, large_text, run
from django.conf import settings
from django.contrib.sessions.backends.cache import SessionStore
from django.core.cache import cache
from django.http import HttpResponse
from django.test import RequestFactory
from django.views.decorators.cache import cache_page

BACKEND = sys.argv[1]
IS_REDIS = BACKEND.startswith("redis.")
LOCATION = URL if IS_REDIS else [f"{HOST}:{port}" for port in PORTS]
# memcached takes 1 MiB.
PAGE = large_text() if IS_REDIS else large_text(900_000)

settings.configure(
    SECRET_KEY="test",
    ALLOWED_HOSTS=["testserver"],
    CACHES={"default": {"BACKEND": f"django.core.cache.backends.{BACKEND}", "LOCATION": LOCATION}},
)
django.setup()


def values_and_counters():
    expect([cache.add("n", 1), cache.add("n", 5), cache.incr("n", 2), cache.get("n")], [True, False, 3, 3])
    expect([cache.delete("n"), cache.get("n")], [True, None])


def expiry():
    cache.set("brief", {"a": 1})
    expect([cache.get("brief"), cache.touch("brief", 1)], [{"a": 1}, True])
    eventually(lambda: cache.get("brief"), None)


def large_page():
    renders = []

    @cache_page(60)
    def view(request):
        renders.append(request)
        return HttpResponse(PAGE)

    for _ in range(2):
        expect(view(RequestFactory().get("/report")).content.decode(), PAGE)
    expect(len(renders), 1)


def set_many_of_1100():
    values = {f"key{i}": [i] for i in range(1100)}
    cache.set_many(values)
    expect(cache.get_many(values), values)
    cache.delete_many(values)
    expect(cache.get_many(values), {})


def sessions():
    session = SessionStore()
    session["user"] = "ann"
    session.save()
    expect(SessionStore(session.session_key).get("user"), "ann")
    cache.clear()
    expect(SessionStore(session.session_key).get("user"), None)


run(values_and_counters, expiry, large_page, set_many_of_1100, sessions)
