# Sourced by the shell scripts in tools/.
root=$(dirname "$(dirname "$(readlink -f "$0")")")
PATH=$root/build/toolchain/bin:$PATH  # tools/setup fills it if the system lacks our Python or GCC
setup_options=()  # run_module passes them to tools/setup

wants_help() {  # the script's arguments
    local argument
    for argument; do
        case $argument in --help) return 0 ;; esac
    done
    return 1
}

print_help() { sed -n '2,/^[^#]/s/^# \?//p' "$0"; }  # the comment at the top of the script

exit_on_help() { if wants_help "$@"; then print_help; exit 0; fi; }

# Runs a Python module of this checkout after the set-up. --help skips the set-up: the module lists its options if it can
# already be imported, and otherwise the script's own comment is printed.
run_module() {  # module, arguments
    local python=("$root/.venv/bin/python" -P -m)
    if wants_help "$@"; then
        PYTHONPATH=$root "${python[@]}" "${@}" 2>/dev/null ||
            { print_help; echo "After tools/setup, --help lists all options."; }
        exit 0
    fi
    "$root/tools/setup" "${setup_options[@]}" >&2
    PYTHONPATH=$root exec "${python[@]}" "$@"
}
