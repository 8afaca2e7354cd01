"""django-cacheops, which caches the queries of Django's ORM and invalidates them with scripts."""

import django
from checks import URL, expect, run
from django.conf import settings
from django.db import connection, models
from django.test.utils import CaptureQueriesContext

settings.configure(
    INSTALLED_APPS=["cacheops", "__main__"],
    DATABASES={"default": {"ENGINE": "django.db.backends.sqlite3", "NAME": ":memory:"}},
    CACHEOPS_REDIS=f"{URL}/1",
    CACHEOPS={"__main__.*": {"ops": "all", "timeout": 600}},
)
django.setup()

from cacheops import invalidate_all, invalidate_model  # noqa: E402


class Item(models.Model):
    shelf = models.IntegerField()
    price = models.IntegerField()


with connection.schema_editor() as editor:
    editor.create_model(Item)


def prices(shelf):
    """Returns them with the number of SQL queries that it took."""
    with CaptureQueriesContext(connection) as queries:
        return [item.price for item in Item.objects.filter(shelf=shelf).order_by("price")], len(queries)


def cached_query():
    Item.objects.create(shelf=1, price=10)
    expect([prices(1), prices(1)], [([10], 1), ([10], 0)])


def save_invalidates_only_its_queries():
    expect([prices(2), prices(3)], [([], 1), ([], 1)])
    Item.objects.create(shelf=2, price=20)
    expect([prices(2), prices(3)], [([20], 1), ([], 0)])


def invalidation_of_a_model():
    expect([prices(4), prices(4)], [([], 1), ([], 0)])
    invalidate_model(Item)
    expect(prices(4), ([], 1))


def invalidation_of_all():
    expect([prices(5), prices(5)], [([], 1), ([], 0)])
    invalidate_all()
    expect(prices(5), ([], 1))


run(cached_query, save_invalidates_only_its_queries, invalidation_of_a_model, invalidation_of_all)
