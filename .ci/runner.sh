# shellcheck shell=bash
# Runs the steps of .ci/run and .ci/deep. A step is a function `step_NAME`, and runs in a process of its own.
#
# A step that cannot run prints "skipped: WHY". That fails it if CI is set. The summary repeats such lines, and those
# that begin with "notice: ".

in_ci() { [[ -n ${CI:-} && $CI != false && $CI != 0 ]]; }

skip() {
  echo "skipped: $1"
  exit 0
}

# Runs one step and records its result. Its output is held back, so that concurrent steps do not interleave.
run_step() {
  local name=$1 log=$logs/$1.log begun=$SECONDS result=passed code=0
  timeout --kill-after 10 "$step_seconds_max" bash "$script" --step "$name" >"$log" 2>&1 </dev/null &
  wait $! || code=$?
  if [ "$code" = 124 ]; then echo "no end after $step_seconds_max s" >>"$log"; fi
  if [ "$code" != 0 ]; then
    result=FAILED
  elif grep -aq '^skipped: ' "$log"; then
    if in_ci; then result=FAILED; else result=skipped; fi
  fi
  {
    flock 9
    echo "== $name"
    cat "$log"
    printf '%-14s %5d s  %s\n' "$name" $((SECONDS - begun)) "$result" | tee -a "$logs/summary"
  } 9>"$logs/lock"
}

stop_jobs() {
  jobs -p | xargs -r kill 2>/dev/null || true
  wait
  exit 130
}

# run_stage "a b | c": runs a and then b, and c beside them.
run_stage() {
  local lanes lane name pid pids=()
  IFS='|' read -ra lanes <<<"$1"
  for lane in "${lanes[@]}"; do
    (
      trap stop_jobs TERM
      for name in $lane; do run_step "$name"; done
    ) &
    pids+=($!)
  done
  for pid in "${pids[@]}"; do wait "$pid"; done
}

count() { grep -c " $1\$" "$logs/summary" || true; }

# Failures come last, so that a truncated record still has their seeds.
summarise() {
  local name
  printf '\nSteps, %d s in all (logs: %s):\n' "$SECONDS" "$logs"
  cat "$logs/summary"
  grep -ahE '^(skipped|notice): ' "$logs"/*.log || true
  awk '/FAILED$/ { print $1 }' "$logs/summary" | while read -r name; do
    printf '\n== the end of %s\n' "$name"
    tail -n 80 "$logs/$name.log"
  done
  echo "steps: $(count passed) passed, $(count FAILED) failed, $(count skipped) skipped"
}

# main <script> <seconds that a step may take> <directory for logs> <stages, one per line> [step…]
main() {
  script=$1 step_seconds_max=$2 logs=$3
  local plan=$4 stages stage name known
  shift 4
  if [ "${1:-}" = --step ]; then
    "step_$2"
    return
  fi
  known=$(xargs <<<"${plan//|/}")
  for name in "$@"; do
    if [[ " $known " != *" $name "* ]]; then
      echo "no such step: $name; there are: $known" >&2
      exit 2
    fi
  done
  mapfile -t stages <<<"${*:-$plan}"
  mkdir -p "$logs"
  logs=$(mktemp -d "$logs/$(date +%F-%H%M)-XXX")
  : >"$logs/summary"
  echo "Each step prints its output when it ends. Until then: $logs/STEP.log"
  trap stop_jobs INT TERM
  for stage in "${stages[@]}"; do
    run_stage "$stage"
    if [ "$(count FAILED)" != 0 ]; then break; fi
  done
  summarise
  [ "$(count FAILED)" = 0 ]
}
