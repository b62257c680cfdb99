"""The parts of `benches/run.py`.

rows, scripts    what is measured
setup            the options of a run, and the configuration of servers
deployment       starts servers, and reads their CPU time and memory
loads            one round of each load generator
scenarios, zstd  measurements of several steps, and the control for compression
rounds           alternates between the two sides
results          samples, their ratios, and their file
tables, chart    Markdown and SVG
page             updates the documentation
"""
