    if [[ $PREFIX != *[^0-9]* ]]; then
        local -a numbers=(${(f)"$(millgrid completions zsh -- "${(@Q)words[1,CURRENT-1]}" 2>/dev/null)"})
        (( $#numbers )) && _describe -V job numbers && return 0
    fi
