    # COMP_WORDS is split at `:` and `=`, which would break an endpoint.
    local before typed=${COMP_LINE:0:COMP_POINT}
    if [[ ${typed##* } != *[!0-9]* ]]; then
        read -ra before <<< "${typed% *}"
        COMPREPLY=($(compgen -W "$(millgrid completions bash -- "${before[@]}" 2>/dev/null)" -- "${typed##* }"))
        [[ ${#COMPREPLY[@]} -gt 0 ]] && return 0
    fi
