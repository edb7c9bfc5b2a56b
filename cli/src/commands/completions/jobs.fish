function __fish_millgrid_find_jobs
    string match -qr '[^0-9]' -- (commandline -ct); and return 1
    set -g __fish_millgrid_jobs (millgrid completions fish -- (commandline -opc) 2>/dev/null)
    set -q __fish_millgrid_jobs[1]
end
complete -c millgrid -n __fish_millgrid_find_jobs -f -k -a '$__fish_millgrid_jobs'
