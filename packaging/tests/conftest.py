"""The fixtures of the tests of the image and the chart. FOLIO_IMAGE names the OCI archive."""

import os
import shutil
from collections.abc import Callable, Iterator
from contextlib import ExitStack
from pathlib import Path

import pytest

from containers import Container, run
from kubernetes import ApiServer, Release, api_server
from node import Node

pytest_plugins = ["pytester"]


@pytest.fixture(scope="session")
def bundle(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Path]:
    folder = tmp_path_factory.mktemp("image")
    run("skopeo", "--insecure-policy", "copy", f"oci-archive:{os.environ['FOLIO_IMAGE']}", f"oci:{folder}/oci:latest")
    run("umoci", "unpack", "--image", f"{folder}/oci:latest", folder / "bundle")
    yield folder / "bundle"
    shutil.rmtree(folder)


@pytest.fixture
def create(bundle: Path, tmp_path: Path) -> Iterator[Callable[[str], Container]]:
    """Creates a container with a name, which is removed after the test."""
    with ExitStack() as cleanup:

        def create(name: str) -> Container:
            container = Container(bundle, tmp_path, name)
            cleanup.callback(container.remove)
            return container

        yield create


@pytest.fixture
def container(create: Callable[[str], Container]) -> Container:
    return create("pulsar")


@pytest.fixture(scope="session")
def api(tmp_path_factory: pytest.TempPathFactory) -> Iterator[ApiServer]:
    with api_server(tmp_path_factory.mktemp("kubernetes")) as api:
        yield api


@pytest.fixture
def release(api: ApiServer) -> Release:
    return Release(api)


@pytest.fixture
def node(release: Release, create: Callable[[str], Container], tmp_path: Path) -> Node:
    return Node(release, create, tmp_path)
