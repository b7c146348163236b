# Draws the figures of `trine-loadgen endurance`:
#
#   gnuplot -c loadgen/endurance.gnuplot DATA_DIR/samples.txt > endurance.svg
set terminal svg size 900,600 font "sans,12" background "white"
set datafile columnheaders
set multiplot layout 2,2
set xlabel "million jobs"
set xrange [0:*]
set yrange [0:*]
set offsets 0, 0, graph 0.3, 0
set grid
set key top left Left reverse
set style data lines
millions(column_name) = column(column_name) / 1e6

set title "Memory, MiB"
plot ARG1 using (millions("jobs")):"memory_mib" title "the node that is never killed", \
     "" using (millions("jobs")):"others_memory_mib" title "the larger of the other two"

set title "Disk of the largest node, MiB"
plot ARG1 using (millions("jobs")):"disk_mib" title "all files", \
     "" using (millions("jobs")):"state_mib" title "without the history"

set title "Latency of an acquire beside the jobs, ms"
plot ARG1 using (millions("jobs")):"p50_ms" title "median", \
     "" using (millions("jobs")):"p99_ms" title "99th percentile"

set title "Restart after kill -9, s"
plot ARG1 using (millions("jobs")):"restart_seconds" with points pointtype 7 pointsize 0.5 notitle

unset multiplot
