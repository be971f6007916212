#!/bin/sh
# Runs Open MPI 5's launcher with the options of version 4 that it no longer accepts.
# The arguments are rotated through "$@", which is the only list that sh has.

values=0 # How many of the next arguments belong to an option.
is_in_program=
for word do
    shift
    if [ "$values" -gt 0 ]; then
        values=$((values - 1))
    elif [ "$word" = : ]; then
        is_in_program=
    elif [ -z "$is_in_program" ]; then
        name=${word#-}
        name=${name#-}
        case $word in
        -- | [!-]*) is_in_program=yes name= ;;
        esac
        case $name in
        bind-to | map-by | rank-by) word=--$name values=1 ;;
        q | quiet) continue ;;
        mca | gmca | omca | gomca | pmixmca | gpmixmca | prtemca) values=2 ;;
        H | N | am | app | c | cartofile | cf | cpu-list | cpu-set | cpus-per-proc | \
            cpus-per-rank | default-hostfile | display | host | hostfile | launch-agent | \
            machinefile | max-restarts | max-vm-size | n | np | npernode | npersocket | output | \
            output-filename | path | personality | ppr | prefix | preload-files | rankfile | \
            report-pid | report-uri | rf | runtime-options | stdin | timeout | tune | wd | wdir | \
            x | xterm) values=1 ;;
        esac
    fi
    set -- "$@" "$word"
done
