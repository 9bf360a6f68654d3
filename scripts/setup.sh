# Sourced by the other scripts: installs what is missing and says so. Needs Debian or Ubuntu with Rust and
# Python; the oldest versions are those that Cargo.toml and python/pyproject.toml name.
# shellcheck shell=bash

root=$(cd "$(dirname "${BASH_SOURCE[0]}")/.." && pwd)
target=${CARGO_TARGET_DIR:-$root/target}
venv=$target/venv
# What each step printed.
logs=$target/logs
failed=()
closing=()
causes=()

# Ctrl-C ends the script, also while a step handles the signal itself.
trap 'printf "\ninterrupted\n" >&2; exit 130' INT TERM

# A login shell allows 1,024 open files. Tests and benchmarks open more: libzmq ends a process that has none left.
hard=$(ulimit -Hn)
if [ "$hard" = unlimited ] || [ "$hard" -gt 65536 ]; then hard=65536; fi
if [ "$(ulimit -Sn)" != unlimited ] && [ "$(ulimit -Sn)" -lt "$hard" ]; then ulimit -Sn "$hard"; fi
if [ "$hard" -lt 8192 ]; then
    echo "warning: at most $hard files may be open (ulimit -Hn); tests with many connections need 8192" >&2
fi

say() { printf '\n== %s\n' "$*"; }

log_of() { echo "$logs/${1//[^A-Za-z0-9]/-}.log"; }

# step NAME COMMAND...: runs a step, keeps what it prints, and goes on if it fails. `finish` tells.
step() {
    local name=$1 log began=$SECONDS status=0
    shift
    mkdir -p "$logs"
    log=$(log_of "$name")
    say "$name: $*"
    "$@" 2>&1 | tee "$log" || status=$?
    record "$name" "$status" $((SECONDS - began))
}

# meanwhile NAME COMMAND...: begins a step in the background, one at a time. `await` waits for it, and shows its log.
meanwhile() {
    background=$1 background_began=$EPOCHSECONDS
    shift
    mkdir -p "$logs"
    say "$background, in the background: $*"
    # A process group of its own lets the script end all processes of the step.
    set -m
    "$@" >"$(log_of "$background")" 2>&1 </dev/null &
    background_group=$!
    set +m
    trap 'kill -- "-$background_group" 2>/dev/null || true' EXIT
}

await() {
    local status=0 log
    log=$(log_of "$background")
    say "$background: waiting for the end"
    wait "$background_group" || status=$?
    trap - EXIT
    cat "$log"
    # The step may have ended long ago, with the last line of its log.
    record "$background" "$status" $(($(stat -c %Y "$log") - background_began))
}

# causes_in LOG: why tests failed, in short. CI services often keep only the end of what a run prints.
causes_in() {
    # A step that is a script with steps has ended with its own causes.
    if grep -aq '^In all: ' "$1"; then
        sed -n '/^In all: /,$p' "$1" | sed '1d; /^$/d'
        return
    fi
    awk '/^failures:$/ { is_failure = 1 } /^test result: / { is_failure = 0 }
        is_failure && / panicked at / { left = 4 } /^(stack backtrace:|note: run with )/ { left = 0 }
        /^E   / && !is_raised { left = 4 } { is_raised = /^E/ }
        /^E +not ok / { left = 9 } /^  +[A-Za-z]*Error: / { left = 1 }
        (left-- > 0 && NF || /^(FAILED|ERROR) / || /^[^ ]+\.py:[0-9]+: / && !/site-packages/) && shown++ < 60 { print substr($0, 1, 400) }
        NF { last[lines++ % 5] = substr($0, 1, 400) }
        END { for (i = lines - 5; !shown && i < lines; i++) if (i >= 0) print last[i % 5] }' "$1"
}

# record NAME STATUS SECONDS: notes for `finish` how a step ended.
record() {
    local name=$1 status=$2 took=$3 log line
    log=$(log_of "$name")
    if [ "$status" -ne 0 ]; then
        failed+=("$name")
        causes+=("$name: FAILED, see $log")
        while IFS= read -r line; do causes+=("    $line"); done < <(causes_in "$log")
    fi
    # The lines with which test runners end, but not those of runs without tests.
    while IFS= read -r line; do
        closing+=("$name: $line")
    done < <(grep -aE '^test result: |^(=+ )?[0-9]+ (passed|failed|error|skipped).* in [0-9.]+s' \
        "$log" | grep -av ' 0 passed; 0 failed')
    closing+=("$name: $took s")
}

# Prints how the steps ended, with the causes of failures last. Fails if a step did.
finish() {
    say "$1"
    printf '%s\n' "${closing[@]}" "In all: $SECONDS s" "${causes[@]}"
    if [ ${#failed[@]} -gt 0 ]; then
        printf '\n%s failed: %s\n' "$1" "$(IFS=,; echo "${failed[*]}")"
        return 1
    fi
    printf '\n%s passed\n' "$1"
}

# Installs Debian packages that are not there yet.
need_packages() {
    local missing=() name
    for name in "$@"; do
        dpkg-query -W -f='${Status}' "$name" 2>/dev/null | grep -q 'ok installed' || missing+=("$name")
    done
    if [ ${#missing[@]} -eq 0 ]; then return; fi
    say "Installing ${missing[*]} (apt)"
    local sudo=()
    if [ "$(id -u)" -ne 0 ]; then sudo=(sudo); fi
    "${sudo[@]}" apt-get update -qq
    "${sudo[@]}" env DEBIAN_FRONTEND=noninteractive apt-get install -y -qq --no-install-recommends "${missing[@]}" >/dev/null
}

# need_conda_package FOLDER PACKAGE...: installs packages of conda-forge into a folder of their own.
need_conda_package() {
    local installer
    if ! installer=$(command -v micromamba || command -v mamba || command -v conda); then
        echo "$2 comes from conda-forge: install micromamba, mamba or conda, or put its programs into $1/bin" >&2
        exit 1
    fi
    say "Installing ${*:2} into $1 (conda-forge)"
    "$installer" create -y -q -p "$1" --override-channels -c conda-forge "${@:2}"
}

# at_least WANTED FOUND: compares versions.
at_least() { [ "$(printf '%s\n%s\n' "$1" "$2" | sort -V | sed -n 1p)" = "$1" ]; }

# need_version TOOL WANTED FOUND HOW: ends the script if a tool is missing or too old.
need_version() {
    local tool=$1 wanted=$2 found=$3 how=$4
    if [ -z "$found" ]; then
        echo "$tool is not installed; $tool $wanted or newer is needed: $how" >&2
        exit 1
    fi
    if ! at_least "$wanted" "$found"; then
        echo "$tool $found is too old; $tool $wanted or newer is needed: $how" >&2
        exit 1
    fi
}

# Checks Rust and Python before anything is installed, then installs a C++ compiler: libzmq is compiled from source.
need_tools() {
    local rust python
    if [ "$(uname -s)" != Linux ]; then
        echo "The program aft needs Linux, and this system is $(uname -s). Run aft in a container: see \"Other systems\" in docs/install.md." >&2
        exit 1
    fi
    rust=$(sed -n 's/^rust-version = "\(.*\)"/\1/p' "$root/Cargo.toml")
    python=$(sed -n 's/^requires-python = ">=\(.*\)"/\1/p' "$root/python/pyproject.toml")
    need_version Rust "$rust" "$(rustc --version 2>/dev/null | awk '{print $2}')" "see https://rustup.rs, or run rustup update"
    need_version Python "$python" "$(python3 -c 'import platform; print(platform.python_version())' 2>/dev/null)" \
        "apt-get install python3, or a newer release of the distribution"
    need_packages g++
}

# For scripts that build everything once, and then test for long.
tune_for_one_run() {
    # What makes a second build faster would only fill the disk.
    export CARGO_INCREMENTAL=0 CARGO_PROFILE_DEV_CODEGEN_UNITS=1 CARGO_PROFILE_DEV_DEBUG=false
    # The tests spend more time in the program than the compiler does. Below level 2, a crate calls the generic code that
    # unoptimized libraries have instantiated. Debug assertions would only check the standard library; overflows are still checked.
    export CARGO_PROFILE_DEV_OPT_LEVEL=2 CARGO_PROFILE_DEV_DEBUG_ASSERTIONS=false
    export RUSTC_WRAPPER=${RUSTC_WRAPPER:-$root/scripts/testing/rustc-for-tests}
    # Without its cache, Python compiles pip, pytest and the linters at each start.
    unset PYTHONDONTWRITEBYTECODE
}

# build_quickly FEATURE...: builds $target/quickstart/aft with these features only.
# cargo gives a library the features that all named packages ask for, although it builds only the program. So the libraries
# of the quick start are already those of `scripts/test`, and are not compiled again.
build_quickly() {
    local features=("${@/#/aft-sidecar/}" aft-store-{postgres,redis}/client)
    cargo build --manifest-path "$root/Cargo.toml" --locked --profile quickstart --bin aft \
        --package=aft-{sidecar,sim,store-postgres,store-redis} --no-default-features "${features[@]/#/--features=}"
}

# Makes a virtual environment with the Python client. The first argument names its extras; the others go to pip.
need_python() {
    # An environment made by another Python, or for another folder, does not work.
    # A patch of Python does not count: the installation of python3-venv below may bring one.
    local made_for
    made_for="$(python3 -c 'import sys; print(*sys.version_info[:2], sys.executable)') $venv"
    if [ "$(cat "$venv/made-for" 2>/dev/null)" != "$made_for" ] || ! "$venv/bin/python" -c '' 2>/dev/null; then
        say "Making a Python environment in $venv"
        mkdir -p "$target"
        # Some distributions keep what a new environment needs in a package of its own.
        python3 -c 'import ensurepip' 2>/dev/null || need_packages python3-venv
        python3 -m venv --clear "$venv"
        printf '%s\n' "$made_for" >"$venv/made-for"
    fi
    say "Installing the Python client and what it needs into $venv (pip)"
    pip_install -e "$root/python${1:-}" "${@:2}"
}

# Python compiles the few modules that are used. pip would compile all of them.
pip_install() { "$venv/bin/pip" install -q --disable-pip-version-check --no-compile "$@"; }

# The Python and the libraries of Cloudburst's images, if this machine has that Python. Tests do without it otherwise.
want_python36() {
    local python made=$target/venv36
    for python in python3.6 "${PYENV_ROOT:-${HOME:-}/.pyenv}"/versions/3.6*/bin/python; do
        "$python" -c '' 2>/dev/null || continue
        say "Installing protobuf 3.6.1, pyzmq 17.1.2 and cloudpickle 0.6.1 for Python 3.6 into $made (pip)"
        "$python" -m venv --clear "$made" || continue
        "$made/bin/pip" install -q --disable-pip-version-check --only-binary :all: protobuf==3.6.1 pyzmq==17.1.2 || continue
        # It is apart from the others, because most tests show that an executor can do without it.
        "$made/bin/pip" install -q --disable-pip-version-check --target "$made/pinned" cloudpickle==0.6.1 || continue
        export AFT_TEST_PYTHON36=$made/bin/python
        return
    done
    say "No usable Python 3.6: the tests of Cloudburst run under the newer Python only"
}

# The Python whose bytecode is in the stored Cloudburst application of 0.9.0, unless the tests run under it anyway.
want_python311() {
    local python made=$target/venv311
    if "$venv/bin/python" -c 'import sys; sys.exit(sys.version_info[:2] != (3, 11))'; then return; fi
    for python in python3.11 "${PYENV_ROOT:-${HOME:-}/.pyenv}"/versions/3.11*/bin/python; do
        "$python" -c '' 2>/dev/null || continue
        say "Installing the adapter's libraries for Python 3.11 into $made (pip)"
        "$python" -m venv --clear "$made" || continue
        "$made/bin/pip" install -q --disable-pip-version-check --only-binary :all: cloudpickle protobuf pyzmq || continue
        export AFT_TEST_PYTHON311=$made/bin/python
        return
    done
    say "No usable Python 3.11: the stored Cloudburst application of 0.9.0 is not tested"
}

# The client with all that tests import or start: ministack serves DynamoDB and S3, and schemathesis tests the HTTP interface.
need_python_for_tests() {
    need_python '[dev,checks,release]' 'awslambdaric>=3' 'gunicorn>=22' 'ministack==1.5.*' 'schemathesis==4.32.*' \
        'opentelemetry-proto>=1.25' 'sqlalchemy>=2' 'django>=4.2' 'pytest-django>=4.8' \
        -r "$root/scripts/bench/requirements.txt"
}

# Debian's and Ubuntu's Node.js is too old, so the machine must have its own.
need_node() {
    local wanted
    wanted=$(sed -n 's/^ *"node": ">=\(.*\)"/\1/p' "$root/clients/typescript/package.json")
    need_version Node.js "$wanted" "$(node -p process.versions.node 2>/dev/null)" "see https://nodejs.org/en/download"
}

# Builds the examples in Node.js, Go and Java. Their tests reach no registry of packages.
need_grpc_examples() {
    local language packages=(golang-github-golang-protobuf-1-5-dev golang-google-grpc-dev protoc-gen-go protoc-gen-go-grpc
        protobuf-compiler-grpc-java-plugin libgrpc-java libprotobuf-java libnetty-java libguava-java libperfmark-java
        libgeronimo-annotation-1.3-spec-java)
    command -v go >/dev/null || packages+=(golang-go)
    command -v javac >/dev/null || packages+=(default-jdk-headless)
    need_packages "${packages[@]}" || echo "warning: the examples in examples/grpc may not be tested" >&2
    for language in node go java; do
        step "Example in $language" "$root/examples/grpc/run" "$language"
    done
}

# Chromium, its driver and the checker of accessibility, for the tests of the admin page. Ubuntu has Chromium only as a
# snap: there the machine must have a program `chromium`.
need_browser() {
    local axe=axe-core-4.14.2
    say "Installing playwright into $venv (pip)"
    pip_install 'playwright>=1.48'
    if ! command -v chromium >/dev/null && grep -qx ID=debian /etc/os-release; then need_packages chromium; fi
    if [ -f "$target/axe-core/axe.min.js" ] || ! command -v npm >/dev/null; then return; fi
    say "Unpacking $axe into $target (npm)"
    mkdir -p "$target/axe-core"
    (
        cd "$target/axe-core" || exit
        npm pack --silent "${axe/core-/core@}" >/dev/null
        tar -xf "$axe.tgz" --strip-components=1 package/axe.min.js
    )
}

# Redis for tests, which start servers of their own. The package redis-server would also start and enable a service
# of the system; the same program comes with redis-tools, without a service, and goes by the name it is called by.
need_redis() {
    if command -v redis-server >/dev/null && command -v redis-cli >/dev/null; then return; fi
    need_packages redis-tools
    mkdir -p "$target/bin"
    ln -sf "$(command -v redis-check-rdb)" "$target/bin/redis-server"
    export PATH=$target/bin:$PATH
    redis-server --version >/dev/null
}

# PostgreSQL for tests, which start servers of their own. The package of the server would also start and enable a
# service of the system. So its files only go into the target directory, and what they need is installed.
need_postgres() {
    local found package
    command -v psql >/dev/null || need_packages postgresql-client
    # Debian's psql is a script in Perl that takes longer than most statements of the tests.
    found=$(find /usr/lib/postgresql -name psql 2>/dev/null | sort -V | tail -n 1) || true
    if [ -n "$found" ]; then mkdir -p "$target/bin" && ln -sf "$found" "$target/bin"; fi
    if command -v initdb >/dev/null && command -v postgres >/dev/null; then return; fi
    mkdir -p "$target/bin" "$target/postgresql"
    found=$(find /usr/lib/postgresql "$target/postgresql" -name initdb 2>/dev/null | sort -V | tail -n 1) || true
    if [ -z "$found" ]; then
        package=$(apt-cache depends postgresql | sed -n 's/^ *Depends: \(postgresql-[0-9]*\)$/\1/p')
        say "Unpacking $package into $target/postgresql (apt)"
        # LLVM is large, and the server does without it if this module is missing.
        # shellcheck disable=SC2046 # a word for each package
        need_packages tzdata $(apt-cache depends "$package" | sed -n 's/^ *Depends: \(lib[^ ]*\)$/\1/p' | grep -v llvm)
        (cd "$target/postgresql" && apt-get download -qq "$package" && dpkg -x "$package"_*.deb .)
        find "$target/postgresql" -name 'llvmjit.so' -delete
        found=$(find "$target/postgresql" -name initdb)
    fi
    ln -sf "$(dirname "$found")/initdb" "$(dirname "$found")/postgres" "$target/bin"
    export PATH=$target/bin:$PATH
    postgres --version >/dev/null
}

# etcd, the peer of watches and locks in the benchmark. Its package would also start a service.
need_etcd() {
    mkdir -p "$target/bin"
    export PATH=$target/bin:$PATH
    if command -v etcd >/dev/null; then return; fi
    say "Unpacking etcd of etcd-server into $target/bin (apt)"
    (
        cd "$(mktemp -d)" && trap 'rm -rf "$PWD"' EXIT && apt-get download -qq etcd-server &&
            dpkg -x etcd-server_*.deb . && mv usr/bin/etcd "$target/bin"
    )
}

# PgBouncer for tests. Its package would also start a service, so only the program goes into the target directory.
need_pgbouncer() {
    export PATH=$target/bin:$PATH
    if command -v pgbouncer >/dev/null; then return; fi
    say "Unpacking pgbouncer into $target/bin (apt)"
    mkdir -p "$target/bin"
    # shellcheck disable=SC2046 # a word for each package
    need_packages $(apt-cache depends pgbouncer | sed -n 's/^ *Depends: \(lib[^ ]*\)$/\1/p')
    (
        cd "$(mktemp -d)" && trap 'rm -rf "$PWD"' EXIT && apt-get download -qq pgbouncer &&
            dpkg -x pgbouncer_*.deb . && mv usr/sbin/pgbouncer "$target/bin"
    )
    pgbouncer --version >/dev/null
}

# kubectl and promtool for the tests of cluster/. Their files only go into the target directory.
need_cluster_tools() {
    mkdir -p "$target/bin"
    export PATH=$target/bin:$PATH
    need_kubectl
    if [ -x "$target/bin/promtool" ]; then return; fi
    # The package of Prometheus would also start a service.
    say "Unpacking promtool of prometheus into $target/bin (apt)"
    (
        cd "$(mktemp -d)" && trap 'rm -rf "$PWD"' EXIT && apt-get download -qq prometheus &&
            dpkg -x prometheus_*.deb . && mv usr/bin/promtool "$target/bin"
    ) || echo "warning: apt cannot get prometheus; try apt-get update" >&2
}

# The kubectl of Debian 12 cannot read the overlays. Without conda-forge, tests use the kubectl of the machine.
need_kubectl() {
    local made=$target/kubectl
    rm -f "$target/bin/kubectl"
    if [ -x "$made/bin/kubectl" ] || (need_conda_package "$made" kubernetes-client=1.34); then
        ln -s "$made/bin/kubectl" "$target/bin"
    else
        echo "warning: the tests of cluster/ need a kubectl of version 1.29 or newer in the PATH" >&2
    fi
}

# What the tests with real kubelets need: Kubernetes, a container runtime, a builder of images, and the files of two base images.
need_kubelets() {
    local made=$target/kubelets
    export AFT_TEST_KUBELETS=$made
    # Only root can run these tests, or make a base image.
    if [ "$(id -u)" -ne 0 ]; then return; fi
    need_packages buildah debootstrap nftables
    if [ ! -x "$made/conda/bin/kubelet" ]; then
        need_conda_package "$made/conda" kubernetes-{client,node,server}=1.34 etcd crun coredns
    fi
    # The package of containerd would also start a service, or replace the containerd of Docker.
    if [ ! -x "$made/debian/usr/bin/containerd" ]; then
        say "Unpacking containerd and its network plugins into $made/debian (apt)"
        (
            cd "$(mktemp -d)" && trap 'rm -rf "$PWD"' EXIT && apt-get download -qq containerd containernetworking-plugins &&
                dpkg -x containernetworking-plugins_*.deb "$made/debian" && dpkg -x containerd_*.deb "$made/debian"
        )
    fi
    # The tests have no network, so the first one already has the packages that cluster/Dockerfile installs.
    need_base_image "$made/trixie-slim.tar" trixie ca-certificates libstdc++6
    # debootstrap does not follow the virtual package through which python3-zmq needs cffi.
    need_base_image "$made/python.tar" bookworm python3-{cffi-backend,cloudpickle,protobuf,zmq}
}

# need_base_image FILE RELEASE PACKAGE...: archives the files of a minimal Debian with these packages.
need_base_image() {
    local files=$1.files
    if [ -f "$1" ]; then return; fi
    say "Making $1 (debootstrap)"
    rm -rf "$files"
    # debootstrap mounts /proc in that folder, which must not outlive an interrupted run.
    unshare --mount debootstrap --variant=minbase --include="$(IFS=, && echo "${*:3}")" "$2" "$files" >/dev/null || {
        echo "debootstrap has failed; see $files/debootstrap/debootstrap.log" >&2
        exit 1
    }
    rm -rf "$files"/{etc/apt/sources.list,usr/share/{doc,locale,man},var/cache/apt/archives/*.deb,var/lib/apt/lists/*}
    tar --create --numeric-owner --file "$1.new" --directory "$files" .
    mv "$1.new" "$1"
    rm -rf "$files"
}
