from tests.integration.client.fake_managers import hosts

__all__ = ["hosts"]
