# shellcheck shell=bash
# Runs the steps of .ci/run and .ci/deep. A step is a function `step_NAME`, and runs in a process of its own.
#
# A plan is a queue with one step on each line: its name, its load, and the earlier steps that must end first. The load is one of:
#
#   60     the percentage of a core that the step needs; together the steps get CI_CORES cores
#   all    every core
#   nice   no share: the step runs at a low priority, beside any other
#
# Steps start in their order, but one that waits for a prerequisite lets later ones pass. At a line "wait", all earlier steps
# must end before a later one starts.
#
# A step that cannot run prints "skipped: WHY". That fails it if CI is set, unless MAY_SKIP lists it. The summary repeats
# such lines, and those that begin with "notice: ".

# The directory of recorded passes. Empty unless the script has called `resume_from`.
passes=

# Not the cores of the machine: steps that depend on real time also share its disk.
capacity=$((${CI_CORES:-2} * 100))

in_ci() { [[ -n ${CI:-} && $CI != false && $CI != 0 ]]; }

# has <words> <word>
has() { [[ " $1 " == *" $2 "* ]]; }

skip() {
  echo "skipped: $1"
  exit 0
}

# resume_from <directory> <command that prints the settings>: the run continues after a failure, and leaves out the steps
# that have passed with the same source and settings. Each step draws a seed, unless EMBERKEEP_SEED is set.
resume_from() { passes=$1 print_settings=$2; }

# Prints a digest of the last commit's tree, the uncommitted changes and the settings.
current_state() {
  {
    git rev-parse 'HEAD^{tree}' &&
      git diff-index --patch --binary HEAD &&
      git ls-files -z --others --exclude-standard | xargs -0r sha256sum -- &&
      "$print_settings"
  } | sha256sum | cut -c 1-32
}

# seed_in <file>: prints a random seed. The file keeps it until the step passes, so that a fix meets the seed that failed.
seed_in() {
  mkdir -p "$(dirname "$1")"
  [ -s "$1" ] || shuf -i 1-1000000000 -n 1 >"$1"
  cat "$1"
}

# report <step> <seconds> <result>. Output is held back until now, so that concurrent steps do not interleave.
report() {
  {
    flock 9
    echo "== $1"
    cat "$logs/$1.log"
    printf '%-14s %5d s  %s\n' "$@" | tee -a "$logs/summary"
  } 9>"$logs/lock"
}

# run_step <step> <load>
run_step() {
  local name=$1 begun=$SECONDS result=passed code=0 niceness=0 limit=$step_seconds_max state
  local log=$logs/$name.log seed=${EMBERKEEP_SEED:-}
  # Other steps can keep it from the CPU for all their time.
  if [ "$2" = nice ]; then niceness=15 limit=$((3 * limit)); fi
  if [ -n "$passes" ]; then
    state=$(current_state)
    if [ -f "$passes/$name/$state" ]; then
      cp "$passes/$name/$state" "$log"
      report "$name" 0 "passed earlier, $(date -r "$passes/$name/$state" '+%F %R')"
      return
    fi
    seed=${seed:-$(seed_in "$passes/$name/seed")}
    echo "notice: to repeat it: EMBERKEEP_SEED=$seed $script $name" | tee "$log"
  fi
  EMBERKEEP_SEED=${seed:-1} \
    timeout --kill-after 10 "$limit" nice -n "$niceness" bash "$script" --step "$name" >>"$log" 2>&1 </dev/null &
  wait $! || code=$?
  if [ "$code" = 124 ]; then echo "no end after $limit s" >>"$log"; fi
  if [ "$code" != 0 ]; then
    result=FAILED
  elif grep -aq '^skipped: ' "$log"; then
    if in_ci && ! has "${MAY_SKIP:-}" "$name"; then result=FAILED; else result=skipped; fi
  elif [ -n "$passes" ]; then
    if [ -z "${EMBERKEEP_SEED:-}" ]; then rm -f "$passes/$name/seed"; fi
    if [ "$(current_state)" = "$state" ]; then
      install -Dm644 "$log" "$passes/$name/$state"
    else
      echo "notice: the source changed while $name ran, so its pass is not recorded" >>"$log"
    fi
  fi
  report "$name" $((SECONDS - begun)) "$result"
}

stop_jobs() {
  jobs -p | xargs -r kill 2>/dev/null || true
  wait
  exit 130
}

count() { grep -c " s  $1" "$logs/summary" || true; }

# Starts the steps of `queue` that may run now, and moves them to `running`.
start_steps() {
  local place name load after earlier need waiting=
  for place in "${!queue[@]}"; do
    read -r name load after <<<"${queue[place]}"
    if [ "$name" = wait ]; then
      if [ "${#running[@]}" != 0 ]; then return; fi
      unset 'queue[place]'
      continue
    fi
    for earlier in $after; do
      if has "${!running[*]} $waiting" "$earlier"; then
        waiting+=" $name"
        continue 2
      fi
    done
    case $load in
      nice) need=0 ;;
      all) need=$capacity ;;
      *) need=$((load < capacity ? load : capacity)) ;;
    esac
    # Smaller steps must not pass, or this one might never fit.
    if ((used + need > capacity)); then return; fi
    (
      trap stop_jobs TERM
      run_step "$name" "$load"
    ) &
    running[$name]="$! $need"
    used=$((used + need))
    unset 'queue[place]'
  done
}

# run_queue <plan> <"stop" to start no step after a failure>
run_queue() {
  local -A running=()
  local queue name pid need used=0
  mapfile -t queue < <(grep . <<<"$1")
  start_steps
  while [ "${#running[@]}" != 0 ]; do
    # Not `wait -n`, which can miss a job that has ended before the call.
    sleep 0.1
    for name in "${!running[@]}"; do
      read -r pid need <<<"${running[$name]}"
      if kill -0 "$pid" 2>/dev/null; then continue; fi
      wait "$pid"
      unset 'running[$name]'
      used=$((used - need))
      if [[ $2 != stop || $(count FAILED) == 0 ]]; then start_steps; fi
    done
  done
}

# Failures come last, so that a truncated record still has their seeds.
summarise() {
  local name
  printf '\nSteps, %d s in all (logs: %s):\n' "$SECONDS" "$logs"
  cat "$logs/summary"
  grep -ahE '^(skipped|notice): ' "$logs"/*.log || true
  awk '/FAILED$/ { print $1 }' "$logs/summary" | while read -r name; do
    printf '\n== the end of %s\n' "$name"
    tail -n 80 "$logs/$name.log"
    # The output of its servers can push the message of a failed test out of those lines.
    grep -a -m 5 -A 4 ' panicked at ' "$logs/$name.log" || true
  done
  echo "steps: $(count passed) passed, $(count FAILED) failed, $(count skipped) skipped"
}

# steps_of <plan>
steps_of() { awk '$1 != "wait" { print $1 }' <<<"$1" | xargs; }

# check_plan <plan>: a misspelt prerequisite would otherwise count as ended.
check_plan() {
  awk 'NF && $0 != "wait" {
    if ($2 !~ /^([0-9]+|all|nice)$/) { print $1 " has no load"; exit 2 }
    for (at = 3; at <= NF; at++) if (!($at in seen)) { print $1 " needs " $at ", which is no earlier step"; exit 2 }
    seen[$1]
  }' <<<"$1" >&2
}

# without <plan> <steps>: prints the plan without these steps, also as prerequisites.
without() { sed -E "/^(${2// /|}) /d; s/ (${2// /|})\\b//g" <<<"$1"; }

# only <plan> <steps>: prints the plan with only these steps.
only() {
  local others
  others=$(steps_of "$(without "$1" "$2")")
  without "$1" "${others:-none}"
}

# main <script> <seconds that a step may take> <directory for logs> <plan> [--help | --list | --fresh] [step…]
main() {
  script=$1 step_seconds_max=$2 logs=$3
  local plan=$4 name known fresh='' on_failure=stop
  shift 4
  if [ "${1:-}" = --step ]; then
    # The share of a core shows which steps can run beside each other.
    TIMEFORMAT="$2: %0R s at %P %% of a core"
    time "step_$2"
    return
  fi
  if [[ -n $passes && ${1:-} == --fresh ]]; then
    fresh=1
    shift
  fi
  check_plan "$plan"
  known=$(steps_of "$plan")
  if [ "${1:-}" = --list ]; then
    echo "$known"
    return
  fi
  if [ "${1:-}" = --help ]; then
    sed -nE '1d; /^#/!q; s/^# ?//p' "$script"
    return
  fi
  for name in "$@"; do
    if ! has "$known" "$name"; then
      echo "no such step: $name; there are: $known" >&2
      exit 2
    fi
  done
  if [ -n "$fresh" ]; then
    local chosen=${*:-$known}
    for name in $chosen; do rm -rf "${passes:?}/$name"; done
  fi
  # Named steps run one by one, in the given order.
  if [ "$#" != 0 ]; then plan=$(printf '%s all\n' "$@"); fi
  if [[ $# != 0 || -n $passes ]]; then on_failure='continue'; fi
  mkdir -p "$logs"
  logs=$(mktemp -d "$logs/$(date +%F-%H%M)-XXX")
  : >"$logs/summary"
  echo "Each step prints its output when it ends. Until then: $logs/STEP.log"
  trap stop_jobs INT TERM
  run_queue "$plan" "$on_failure"
  summarise
  [ "$(count FAILED)" = 0 ]
}
