"""HTTP/1.1 for the clients and the mock servers. It is kept small because its processor time delays the requests that are measured."""

import asyncio
import json
from collections.abc import AsyncIterator
from dataclasses import dataclass

HOST = "127.0.0.1"


@dataclass
class Message:
    """A request or a response whose body has not been read."""

    first_line: list[str]
    headers: dict[str, str]
    reader: asyncio.StreamReader

    async def parts(self) -> AsyncIterator[bytes]:
        """Yields the body as it arrives."""
        if self.headers.get("transfer-encoding") != "chunked":
            yield await self.reader.readexactly(int(self.headers.get("content-length", 0)))
            return
        while size := int(await self.reader.readuntil(b"\r\n"), 16):
            yield (await self.reader.readexactly(size + 2))[:-2]
        await self.reader.readuntil(b"\r\n")

    async def body(self) -> bytes:
        return b"".join([part async for part in self.parts()])


async def read_message(reader: asyncio.StreamReader) -> Message:
    first, *lines = (await reader.readuntil(b"\r\n\r\n")).decode().strip().split("\r\n")
    fields = (line.partition(":") for line in lines)
    return Message(first.split(), {name.lower(): value.strip() for name, _, value in fields}, reader)


def write_message(writer: asyncio.StreamWriter, head: str, body: bytes) -> None:
    writer.write(f"{head}\r\ncontent-type: application/json\r\ncontent-length: {len(body)}\r\n\r\n".encode() + body)


async def call(port: int, path: str, body: object = None, token: str = "", headers: dict[str, str] | None = None) -> AsyncIterator[bytes]:
    """Sends a GET, or a POST with a JSON body, on a new connection. Yields the body of the response, or raises `OSError`."""
    reader, writer = await asyncio.open_connection(HOST, port)
    try:
        method, data = ("GET", b"") if body is None else ("POST", json.dumps(body).encode())
        authorization = f"\r\nauthorization: Bearer {token}" if token else ""
        fields = "".join(f"\r\n{name}: {value}" for name, value in (headers or {}).items())
        write_message(writer, f"{method} {path} HTTP/1.1\r\nhost: {HOST}:{port}{authorization}{fields}", data)
        response = await read_message(reader)
        if response.first_line[1] != "200":
            raise OSError(f"{path} returned {response.first_line[1]}: {(await response.body())[:300]!r}")
        async for part in response.parts():
            yield part
    except asyncio.IncompleteReadError as error:
        raise OSError(f"the response to {path} broke off") from error
    finally:
        writer.close()


async def fetch(port: int, path: str, body: object = None, token: str = "") -> bytes:
    """Returns the whole body of the response."""
    return b"".join([part async for part in call(port, path, body, token)])
