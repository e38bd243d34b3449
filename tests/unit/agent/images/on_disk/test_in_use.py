"""Tracking of images in use by containers and leases."""

from agent.images.on_disk.in_use import ImagesInUse, Leases
from agent.images.on_disk.removal import ImageUser


def test_image_users_are_tracked_until_released() -> None:
    holds, running = ImagesInUse(), [True]
    holds.acquire("sha256:a", "one", lambda: running[0])
    holds.acquire("sha256:a", "another", lambda: False)
    another = ImageUser(owner="another", running=False)
    assert holds.users_of("sha256:a") == (another, ImageUser(owner="one", running=True))
    running[0] = False
    assert holds.users_of("sha256:a") == (another, ImageUser(owner="one", running=False))
    assert holds.release("one") == "sha256:a"
    assert holds.release("one") == ""
    assert holds.users_of("sha256:a") == (another,)


def test_leases_are_reference_counted() -> None:
    leases = Leases()
    with leases.lease(["a", "a", "b"]):
        with leases.lease(["a"]):
            assert "a" in leases
        assert "a" in leases
    assert "a" not in leases
