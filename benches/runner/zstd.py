"""The control for compression: the CPU time of bare zstd at level 1, with reused contexts and buffers."""

import time
from collections.abc import Callable, Sequence
from ctypes import CDLL, c_size_t, c_void_p, create_string_buffer

from .setup import TOOLS, Failed

LEVEL = 1


def micros_per_value(values: list[bytes], *, decompress: bool) -> float:
    """All values have the same length."""
    library = CDLL(str(TOOLS / "lib/libzstd.so.1"))
    library.ZSTD_createCCtx.restype = library.ZSTD_createDCtx.restype = c_void_p
    encoder, decoder = c_void_p(library.ZSTD_createCCtx()), c_void_p(library.ZSTD_createDCtx())
    output = create_string_buffer(library.ZSTD_compressBound(c_size_t(len(values[0]))))
    capacity = c_size_t(len(output))
    try:
        encodes = [(encoder, output, capacity, value, c_size_t(len(value)), LEVEL) for value in values]
        frames = [bytes(memoryview(output)[: library.ZSTD_compressCCtx(*arguments)]) for arguments in encodes]
        decodes = [(decoder, output, capacity, frame, c_size_t(len(frame))) for frame in frames]
        length = library.ZSTD_decompressDCtx(*decodes[0])
        if output.raw[:length] != values[0]:
            raise Failed("zstd did not restore a value")
        function, calls = (library.ZSTD_decompressDCtx, decodes) if decompress else (library.ZSTD_compressCCtx, encodes)
        # A function that ignores its arguments measures the overhead of ctypes.
        return micros_per_call(function, calls) - micros_per_call(library.ZSTD_versionNumber, calls)
    finally:
        library.ZSTD_freeCCtx(encoder)
        library.ZSTD_freeDCtx(decoder)


def micros_per_call(function: Callable[..., object], calls: Sequence[tuple[object, ...]]) -> float:
    begun = time.thread_time_ns()
    for arguments in calls:
        function(*arguments)
    return (time.thread_time_ns() - begun) / 1000 / len(calls)
