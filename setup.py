"""Compiles csrc/: nodedb_node._native, and nodedb_node._quic and nodedb_node._verbs where their libraries have
headers. All else is in pyproject.toml."""

import copy
import shutil
import sys
from pathlib import Path

from setuptools import Extension, setup
from setuptools.command.build_ext import build_ext
from setuptools.errors import CompileError

sys.path.insert(0, str(Path(__file__).resolve().parent / "csrc"))

import build_objects
import setup_headers


class IncrementalBuild(build_ext):
    """Compiles with csrc/build_objects.py, using the flags that setuptools chose. setuptools only links."""

    def run(self) -> None:
        """Also puts this checkout's LMDB and its licence into the package, which may outlive the checkout."""
        super().run()
        if (build_objects.NEWER_LMDB / "liblmdb.so.0").exists():
            bundled = Path(self.get_ext_fullpath("nodedb_node._native")).with_name(build_objects.BUNDLED_LIBRARIES)
            shutil.rmtree(bundled, ignore_errors=True)  # overwriting would crash a node that has the library mapped
            shutil.copytree(build_objects.NEWER_LMDB, bundled)

    def build_extension(self, ext: Extension) -> None:
        command = [*self.compiler.compiler_so, *ext.extra_compile_args]
        command += [f"-I{directory}" for directory in self.compiler.include_dirs]
        command += [f"-D{name}" if value is None else f"-D{name}={value}" for name, value in ext.define_macros]
        sources = [Path(source).resolve() for source in ext.sources]
        try:
            objects = build_objects.compile_all(sources, command, build_objects.EXTENSION_OBJECTS)
        except build_objects.BuildError as error:
            raise CompileError(str(error)) from None
        linked = copy.copy(ext)
        linked.sources, linked.extra_objects = [], [str(path) for path in objects]
        self.force = self.compiler.force = True
        super().build_extension(linked)


BUILDS = not {"sdist", "egg_info", "dist_info", "--version"} & set(sys.argv)  # others only collect files

if BUILDS:
    setup_headers.require(*setup_headers.REQUIRED)
    if not setup_headers.found("stdckdint.h"):
        sys.exit("nodedb-node is written in C23, for which this compiler is too old: install GCC 16")
modules = ["csrc/build_native.py:ffi"]
if BUILDS and setup_headers.found("ngtcp2/ngtcp2_crypto_gnutls.h"):
    modules.append("csrc/build_quic.py:ffi")
if BUILDS and setup_headers.declares("infiniband/verbs.h", "ibv_query_gid_ex"):
    modules.append("csrc/build_verbs.py:ffi")
# cffi's modules use the stable part of Python's interface: one wheel is good for all later versions.
options = {"bdist_wheel": {"py_limited_api": "cp314"}}
setup(cffi_modules=modules, cmdclass={"build_ext": IncrementalBuild}, options=options)
