"""Installs this folder alone, for the Python 3.6 of Cloudburst's images. `aft-sidecar` includes it."""

if __name__ == "__main__":
    from importlib import import_module
    from runpy import run_path

    setuptools = import_module("setuptools")
    setuptools.setup(
        name="aft-cloudburst",
        version=run_path("_version.py")["VERSION"],
        description="Runs Cloudburst's functions as transactions of aft",
        license="Apache-2.0",
        python_requires=">=3.6",
        packages=["aft_cloudburst", *(f"aft_cloudburst.{name}" for name in setuptools.find_packages())],
        package_dir={"aft_cloudburst": "."},
        package_data={"aft_cloudburst": ["py.typed"]},
        install_requires=["cloudpickle>=0.6.1", "protobuf>=3.6.1", "pyzmq>=17.1.2"],
        # For Cloudburst's configuration file in YAML.
        extras_require={"executor": ["PyYAML>=5.1.2"]},
    )
