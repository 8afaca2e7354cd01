"""Flask-Limiter, with each of its strategies."""

from concurrent.futures import ThreadPoolExecutor

from checks import URL, expect, run
from flask import Flask, request
from flask_limiter import Limiter


def site(**options):
    """Returns a limiter, and a function that gives the status of a user's request."""
    app = Flask(__name__)
    limiter = Limiter(lambda: request.args["user"], app=app, storage_uri=URL, **options)

    @app.route("/")
    @limiter.limit("5 per day")
    def index():
        return "hello"

    return limiter, lambda user: app.test_client().get(f"/?user={user}").status_code


def admits_five(user, **options):
    _limiter, status = site(**options)
    with ThreadPoolExecutor(4) as pool:
        expect(sorted(pool.map(status, [user] * 12)), [200] * 5 + [429] * 7)
    expect(status(f"not-{user}"), 200)


def fixed_window():
    admits_five("ann")


def moving_window():
    admits_five("bob", strategy="moving-window")


def sliding_window_counter():
    admits_five("cat", strategy="sliding-window-counter")


def reset():
    limiter, status = site()
    expect([status("dan") for _ in range(6)], [200] * 5 + [429])
    limiter.reset()
    expect(status("dan"), 200)


run(fixed_window, moving_window, sliding_window_counter, reset)
