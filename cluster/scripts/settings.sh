# Sourced by `create`: reads the file of --settings once, so that the checks, the secret and the patches see the same values.
# shellcheck shell=bash disable=SC2154 # `create` sets the other variables
#
# Errors show no values, because values may be passwords.

# The text of the file in UTF-8, without a byte order mark, and with one LF at the end of each line.
settings_text() {
    local encoding=UTF-8
    # PowerShell's `>` and the encoding "Unicode" of Notepad write UTF-16, and mark it so.
    if [[ $(od -An -N2 -tx1 "$settings" | tr -d ' ') =~ ^(fffe|feff)$ ]]; then encoding=UTF-16; fi
    if [ $encoding = UTF-8 ]; then cat "$settings"; else iconv -f $encoding -t UTF-8 "$settings"; fi |
        LC_ALL=C sed -e $'1s/^\xef\xbb\xbf//' -e $'s/\r*$//' | LC_ALL=C tr '\r' '\n'
}

# Writes the lines NAME=VALUE into $work/settings.
read_settings() {
    local LC_ALL=C line number=0
    settings_text >"$work/text" 2>/dev/null || misused "$settings is not valid UTF-16, although it begins as such; save it as UTF-8"
    : >"$work/settings"
    # Without IFS=, `read` drops the white space around a line.
    while read -r line || [ -n "$line" ]; do
        number=$((number + 1))
        if [[ $line =~ ^(#|$) ]]; then continue; fi
        check_line "$line" "line $number of $settings"
        printf '%s\n' "$line" >>"$work/settings"
    done <"$work/text"
}

# check_line LINE PLACE
check_line() {
    local name=${1%%=*} option
    [[ $1 =~ ^[A-Za-z_][A-Za-z0-9_]*=[^\"\'] ]] || misused "$2 must be NAME=VALUE, without quotes around the value"
    # Shells take such text for a comment, and kubectl takes it for a part of the value.
    [[ $1 != *[[:space:]]#* ]] ||
        misused "$2 has white space and then #, which could begin a comment or belong to the value of $name; put a comment on a line of its own"
    # kubectl would print the bytes of such a line.
    printf %s "$1" | iconv -f UTF-8 -t UTF-8 >/dev/null 2>&1 || misused "$2 is not valid UTF-8; save the file as UTF-8"
    # A sidecar ignores variables that it does not know, so a misspelt name would go unnoticed.
    option=${name#AFT_}
    option=${option//_/-}
    if [[ $name == AFT_* ]] && ! grep -qF "| \`${option,,}\` " "$tree/../../docs/configuration.md"; then
        misused "$2 sets $name, which is not an option in docs/configuration.md"
    fi
}

# setting NAME
setting() { sed -n "s/^$1=//p" "$work/settings" | tail -n 1; }

require_settings_of_example() {
    local name
    while IFS='=' read -r name _; do
        grep -q "^$name=" "$work/settings" || misused "the store $store needs $name in $settings"
    done < <(grep '^[A-Z]' "$tree/overlays/$store/settings.env")
}

refuse_repeated_settings() {
    local repeated
    repeated=$(cut -d= -f1 "$work/settings" | sort | uniq -d | xargs)
    [ -z "$repeated" ] || misused "$settings has more than one line for $repeated; keep one"
}
