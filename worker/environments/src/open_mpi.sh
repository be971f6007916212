#!/bin/sh
# Runs Open MPI 5's launcher with the options of version 4 that it no longer accepts.
# The arguments are rotated through "$@", which is the only list that sh has.
# The variables have a prefix, because ranks would see the change of one that a job has exported.

muster_values=0 # How many of the next arguments belong to an option.
muster_is_in_program=
for muster_word do
    shift
    if [ "$muster_values" -gt 0 ]; then
        muster_values=$((muster_values - 1))
    elif [ "$muster_word" = : ]; then
        muster_is_in_program=
    elif [ -z "$muster_is_in_program" ]; then
        muster_name=${muster_word#-}
        muster_name=${muster_name#-}
        case $muster_word in
        -- | [!-]*) muster_is_in_program=yes muster_name= ;;
        esac
        case $muster_name in
        bind-to | map-by | rank-by) muster_word=--$muster_name muster_values=1 ;;
        q | quiet) continue ;;
        mca | gmca | omca | gomca | pmixmca | gpmixmca | prtemca) muster_values=2 ;;
        H | N | am | app | c | cartofile | cf | cpu-list | cpu-set | cpus-per-proc | \
            cpus-per-rank | default-hostfile | display | host | hostfile | launch-agent | \
            machinefile | max-restarts | max-vm-size | n | np | npernode | npersocket | output | \
            output-filename | path | personality | ppr | prefix | preload-files | rankfile | \
            report-pid | report-uri | rf | runtime-options | stdin | timeout | tune | wd | wdir | \
            x | xterm) muster_values=1 ;;
        esac
    fi
    set -- "$@" "$muster_word"
done
