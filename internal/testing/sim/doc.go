// Package sim tests whole trees of real agents in virtual time, with a workload and faults that are drawn from a
// seed. It has only tests: see DESIGN.md, and run them with "make sim".
package sim
