"""Lookups of tags at a registry on loopback, with the faults of real registries."""

import asyncio
import json
import socket

import pytest
from aiohttp import web

from agent.images import tag_lookups
from agent.images.registry import endpoints, repository
from agent.images.registry.endpoints import RegistrySettings
from agent.images.tag_lookups import TagLookups
from shoal.common.clock import SystemClock
from shoal.model.errors import ClusterError, NotFound, ResourceExhausted, Unavailable
from shoal.model.formats.image_reference import parse_reference
from shoal.model.formats.registry_auth import RegistryAuth
from tests.integration.images.small_registry import KIND, Registry
from tests.unit.agent.images.crafting import entry, oci_image, sha, tar

OLD, NEW = (oci_image(tar(entry("f", text)))[0] for text in (b"old", b"new"))
LOGIN = RegistryAuth(username="me", password="pass word")
MANY = [f"1.{number}" for number in range(2500)]


class Lab(Registry):
    """`answer` may return another response for a request."""

    def __init__(self):
        super().__init__()
        self.host, self.answer = "", lambda _: None
        self.lookups = TagLookups(RegistrySettings(retry_delays=()), SystemClock())
        for tag in ("1.0", "1.1", "2.0"):
            self.put(tag, OLD)

    def refuse(self, request, what):
        return super().refuse(request, what) or self.answer(request)

    async def present(self, digest=None, auth=None):
        image = parse_reference(f"{self.host}/x:1.0@{digest or sha(OLD)}")
        return await self.lookups.present(image, auth)

    async def newest(self, auth=None, *, fresh=False):
        name = parse_reference(f"{self.host}/x")
        return (await self.lookups.newer(name, ["1.0"], auth, fresh=fresh))["1.0"].newest

    def put_index(self, manifest):
        entries = [{"digest": sha(manifest), "size": len(manifest)}]
        index = json.dumps({"schemaVersion": 2, "manifests": entries})
        return self.put("1.0", index.encode(), f"{KIND}index.v1+json")


@pytest.fixture
async def lab():
    made = Lab()
    async with made.serving() as made.host:
        yield made


async def test_each_lookup_of_a_tag_is_one_head(lab):
    assert not (await lab.present()).has_moved
    lab.put("1.0", NEW)
    found = await lab.present()
    assert (found.digest, found.has_moved) == (sha(NEW), True)
    assert lab.asked == {"HEAD manifest": 2}


async def test_public_image_without_a_tag_is_found_by_its_digest(lab):
    """Many repositories have no tag `latest`, and `NotFound` would mean a private image."""
    image = parse_reference(f"{lab.host}/x@{sha(OLD)}")
    assert (await lab.lookups.present_to_anyone(image)).digest == sha(OLD)


async def test_digest_of_a_platform_moves_only_when_the_index_drops_it(lab):
    first = lab.put_index(OLD)
    assert not (await lab.present()).has_moved
    lab.put_index(NEW)
    assert (await lab.present()).has_moved
    lab.asked.clear()
    assert (await lab.present(first)).has_moved
    assert "GET manifest" not in lab.asked
    assert (await lab.present(sha(b"deleted"))).has_moved


@pytest.mark.parametrize("status", [200, 404, 405])
async def test_manifest_is_read_if_head_gives_no_digest(lab, status):
    lab.answer = lambda request: (
        web.Response(status=status) if request.method == "HEAD" else None
    )
    assert (await lab.present()).digest == sha(OLD)


@pytest.mark.parametrize("status", [200, 401, 404, 500])
async def test_page_of_a_proxy_is_an_error(lab, status):
    lab.answer = lambda _: web.Response(status=status, text="<html>")
    for lookup in (lab.present, lab.newest):
        with pytest.raises(ClusterError):
            await lookup()


async def test_tag_list_is_cached_until_it_expires(lab, monkeypatch):
    assert await lab.newest() == "2.0"
    lab.put("3.0", NEW)
    assert await lab.newest() == "2.0"
    assert lab.asked == {"GET tags": 3}
    monkeypatch.setattr(tag_lookups, "CACHE_SECONDS", 0)
    assert await lab.newest(fresh=True) == "3.0"
    lab.put("4.0", NEW)
    await asyncio.sleep(0.01)
    assert await lab.newest() == "4.0"


@pytest.mark.parametrize("other", [None, RegistryAuth(username="me", password="wrong")])
async def test_cached_list_is_only_for_its_login(lab, other):
    lab.locked = "Bearer"
    assert await lab.newest(LOGIN) == "2.0"
    with pytest.raises(NotFound, match="denies access"):
        await lab.newest(other)


@pytest.mark.parametrize("status", [400, 404, 500])
async def test_failed_page_fails_the_list_and_is_not_cached(lab, status):
    lab.answer = lambda request: web.Response(status=status) if "at" in request.query else None
    with pytest.raises(ClusterError):
        await lab.newest()
    lab.answer = lambda _: None
    assert await lab.newest() == "2.0"


async def test_endless_list_is_incomplete(lab, monkeypatch):
    monkeypatch.setattr(repository, "MAX_TAGS", 2)
    with pytest.raises(ClusterError, match="more than 2 tags"):
        await lab.newest()
    link = {"Link": '<?at=0>; rel="next"'}
    lab.answer = lambda _: web.json_response({"tags": ["1.0"]}, headers=link)
    with pytest.raises(ClusterError, match="pages repeat"):
        await lab.newest()


async def test_tags_of_commits_do_not_count_against_the_limit(lab, monkeypatch):
    monkeypatch.setattr(repository, "MAX_TAGS", 3)
    for number in range(5):
        lab.put(f"commit-{number:040x}-cuda", NEW)
        lab.put(f"pr-{number}", NEW)
    assert await lab.newest() == "2.0"


@pytest.mark.parametrize("quirk", ["no link", "ignores last", "refuses n"])
async def test_list_is_complete_without_link_headers(lab, quirk):
    def answer(request):
        if quirk == "refuses n" and "n" in request.query:
            return web.Response(status=400)
        last = request.query.get("last") if quirk == "no link" else None
        rest = MANY[MANY.index(last) + 1 :] if last else MANY
        return web.json_response({"tags": rest[: int(request.query.get("n", len(MANY)))]})

    lab.answer = answer
    assert await lab.newest() == MANY[-1]


async def test_rate_limit_pauses_the_login_until_retry_after(lab, monkeypatch):
    lab.busy = ["0"]
    await lab.present()
    for seconds in (30, 3600):
        lab.busy, later = [str(seconds)], tag_lookups.monotonic() + seconds + 10
        lab.asked.clear()
        for lookup in (lab.present, lab.present, lab.newest):
            with pytest.raises(ResourceExhausted, match="retry in"):
                await lookup()
        assert lab.asked.total() == 1
        await lab.present(auth=LOGIN)
        monkeypatch.setattr(tag_lookups, "monotonic", lambda now=later: now)
        await lab.present()


async def test_silent_registry_times_out(lab, monkeypatch):
    monkeypatch.setattr(tag_lookups, "DIGEST_SECONDS", 0.05)
    with socket.create_server(("127.0.0.1", 0)) as silent:
        lab.host = f"127.0.0.1:{silent.getsockname()[1]}"
        with pytest.raises(Unavailable, match="no answer within"):
            await lab.present()


async def test_mirror_gives_digests_but_no_tag_lists(lab, monkeypatch):
    monkeypatch.setattr(endpoints, "DOCKER_HUB_HOST", "127.0.0.1:1")
    lab.lookups = TagLookups(RegistrySettings(mirrors=(f"http://{lab.host}",)), SystemClock())
    lab.host = "docker.io"
    assert not (await lab.present()).has_moved
    with pytest.raises(Unavailable, match=r"127\.0\.0\.1:1 cannot be reached"):
        await lab.newest()


async def test_listed_tag_with_thousands_of_digits_is_skipped(lab):
    for tag in ("9" * 5000, f"1.{'9' * 5000}", f"1.0-rc{'9' * 5000}"):
        lab.put(tag, OLD)
    assert await lab.newest() == "2.0"
