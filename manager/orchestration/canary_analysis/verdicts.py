"""Decides, reading by reading, whether a canary goes on, has passed or is rolled back."""

import math
from dataclasses import dataclass, field, replace
from enum import Enum, auto

from manager.orchestration.canary_analysis import failure_metrics
from manager.orchestration.canary_analysis.cross_check import Mark, Pause
from manager.orchestration.canary_analysis.failure_metrics import Finding, Harm
from manager.orchestration.canary_analysis.readings import Reading
from manager.orchestration.canary_analysis.significance import (
    CONVINCING,
    FEWEST_GOOD,
    evidence,
    rules_out_harm,
)
from manager.orchestration.canary_analysis.wording import (
    finding_text,
    probes_text,
    requests_text,
    with_silent_nodes,
    with_way_to_accept,
)
from shoal.model.canary.records import Canary, CanaryMode, CanaryPhase, CanaryResult
from shoal.model.canary.request_counts import RequestCounts
from shoal.model.canary.settings import CanarySettings, Judged
from shoal.model.traffic import Sides, Totals

_USUAL_SHARE = 10
_SHARES = range(1, 51)
_WANTED_RATE = 5.0
"""Requests per second for the new version: enough for a verdict, and few to harm."""
_WARM_UP = 4.0
_WARM_UP_REQUESTS = 5
_CACHE_WARM_UP = 10.0
_PROBES = (10, 50)
_PROBE_WAIT = 20.0
_PROBE_INTERVAL = 5.0
"""Between further rounds of probes, while the new version answers none."""
_QUIET = 4.0
_SHORTEST = 5.0
"""A canary with visitors lasts for at least the monitor period of an update."""
_FEWEST_REQUESTS = 12
_STARVED = 3
"""This many requests to the old version, and none to the new one, suggest sticky visitors."""
_MOST_DEALS = 3
_COUNTER_WAIT = 6.0
_MOST_PAUSES = 2
_PAUSE_PERIOD = 600.0
_SUSPECTED_FOR = 120.0
_SECOND_LOOK = 10.0


class Outcome(Enum):
    """Whether and how a canary ends."""

    GO_ON = auto()
    PASSED = auto()
    NOT_JUDGED = auto()
    ROLL_BACK = auto()


@dataclass(frozen=True, slots=True, kw_only=True)
class Notes:
    """What the judge remembers between readings. A new leader starts without any.

    Attributes:
        began: the time of the first reading.
        share: the share outside of pauses.
        first: the first counters.
        tasks: of the new version; `cold` has the counters when the last one came.
        routed: the counters when the first probes were answered, so the split was in effect.
        midway: the counters after half of the duration.
        dealt: the counters when the visitors were last assigned, or found on both sides.
        served_at: when the new version's first request since `cold` was counted.
        periods: for each harm, where its counting begins; missing during its warm-up.
        pauses: when each recent pause ended.
        suspected: for each harm that stopped during a pause, when that pause ended.
        rounds: of probes, that were asked for; `probed_at` is when the last one was.
    """

    began: float | None = None
    share: int = 0
    first: Mark | None = None
    tasks: frozenset[str] = frozenset()
    cold: Mark | None = None
    routed: Mark | None = None
    midway: Mark | None = None
    dealt: Mark | None = None
    served_at: float | None = None
    periods: dict[Harm, Mark] = field(default_factory=dict)
    pause: Pause | None = None
    pauses: tuple[float, ...] = ()
    suspected: dict[Harm, float] = field(default_factory=dict)
    rounds: int = 0
    probed_at: float = 0.0


@dataclass(frozen=True, slots=True, kw_only=True)
class Ruling:
    """The judge's answer to a reading.

    Attributes:
        result: the sentence and the numbers so far.
        share: what the record should have, like `generation`; 0 during a pause.
        probe: how many GETs to send to each side now, in turns.
        notes: to pass in with the next reading.
    """

    outcome: Outcome
    result: CanaryResult
    share: int
    generation: int
    probe: int
    notes: Notes


def first_share(settings: CanarySettings) -> int:
    """Return the share that a canary starts with."""
    return settings.share or _USUAL_SHARE


def longest(settings: CanarySettings) -> float:
    """Return the most seconds that an automatic canary takes under one leader."""
    return 2 * settings.duration + 30


def judge(canary: Canary, notes: Notes, reading: Reading) -> Ruling:
    """Rule on a canary that serves a share. Call it at least once a second.

    A held or promoting canary is only ever rolled back. A hold's share is `settings.share`.
    """
    return _Hearing(canary, notes, reading).rule()


class _Hearing:
    """The state of one call of `judge`."""

    def __init__(self, canary: Canary, notes: Notes, reading: Reading) -> None:
        if notes.began is None:
            notes = Notes(began=reading.at, share=canary.share or first_share(canary.settings))
        self._canary = canary
        self._notes = notes
        self._reading = reading
        self._elapsed = reading.at - (reading.at if notes.began is None else notes.began)
        self._now = Mark(reading.at, reading.sides)
        self._old, self._new = reading.sides.old.total, reading.sides.new.total
        self._is_faultless = not self._new.failed and not reading.sides.again.total.requests
        self._rounds = [probes for probes in reading.probes if probes.sent]
        self._generation = canary.generation
        self._probe = 0
        self._is_serving = canary.phase is CanaryPhase.SERVING
        self._is_automatic = self._is_serving and canary.mode is CanaryMode.AUTOMATIC

    def rule(self) -> Ruling:
        if self._reading.has_counters:
            self._note_new_tasks()
            self._mark_periods()
            self._go_on_with_pause()
            self._choose_share()
            self._deal_again()
        self._ask_for_probes()
        findings = self._findings()
        for finding in findings:
            if finding.is_convincing and self._is_verdict(finding):
                return self._ruling(Outcome.ROLL_BACK, finding_text(finding))
        self._begin_pause(findings)
        if self._is_automatic and (ending := self._ending(findings)):
            return self._ruling(*ending)
        if pause := self._notes.pause:
            return self._ruling(
                Outcome.GO_ON, f"paused to compare: {finding_text(pause.finding)}"
            )
        return self._ruling(Outcome.GO_ON, self._failures())

    def _since(self, mark: Mark | None) -> Sides:
        return self._now.sides - mark.sides if mark else Sides()

    def _requests_since(self, mark: Mark) -> int:
        period = self._since(mark)
        return (period.old + period.new).total.requests

    def _note_new_tasks(self) -> None:
        """Begin the warm-up again for each task, as during the update of the service."""
        notes, tasks = self._notes, self._reading.new_tasks
        if notes.cold is None or not tasks <= notes.tasks:
            notes = replace(notes, cold=self._now, served_at=None, periods={}, suspected={})
        self._notes = replace(notes, tasks=tasks)

    def _mark_periods(self) -> None:
        """Begin to count each harm when its warm-up is over."""
        notes, now = self._notes, self._now
        served = self._since(notes.cold)
        requests = max(served.new.total.requests, served.again.total.requests)
        served_at = now.at if notes.served_at is None and requests else notes.served_at
        periods = {Harm.FAILED_WRITES: now, Harm.UNREPEATED_READS: now}
        if served_at is not None and requests >= _WARM_UP_REQUESTS * max(1, len(notes.tasks)):
            if now.at - served_at >= _WARM_UP:
                periods[Harm.FAILED_READS] = now
            if (
                now.at - served_at >= _CACHE_WARM_UP
                and self._canary.settings.judge is Judged.ALL
            ):
                periods[Harm.SLOWNESS] = now
        is_midway = 2 * self._elapsed >= self._canary.settings.duration
        is_routed = bool(self._reading.probes) or self._elapsed >= _PROBE_WAIT
        self._notes = replace(
            notes,
            first=notes.first or now,
            routed=notes.routed or (now if is_routed else None),
            midway=notes.midway or (now if is_midway else None),
            served_at=served_at,
            periods=periods | notes.periods,
        )

    def _go_on_with_pause(self) -> None:
        notes, now = self._notes, self._now
        if notes.pause is None:
            return
        pause = notes.pause.after(now)
        if self._is_serving and not pause.is_over(now):
            self._notes = replace(notes, pause=pause)
            return
        harm = pause.finding.harm
        self._generation += 1
        self._notes = replace(
            notes,
            pause=None,
            pauses=(*notes.pauses, now.at)[-_MOST_PAUSES:],
            periods=notes.periods | {harm: now},
            suspected=notes.suspected | ({} if pause.has_harm_moved(now) else {harm: now.at}),
        )

    def _choose_share(self) -> None:
        """Fit the share to the traffic, once. Visitors keep their side unless assigned anew."""
        canary, first = self._canary, self._notes.first
        if canary.settings.share or canary.mode is not CanaryMode.AUTOMATIC or first is None:
            return
        if self._generation or self._notes.pause or not self._is_serving:
            return
        seconds, requests = self._now.at - first.at, self._requests_since(first)
        if self._elapsed > _CACHE_WARM_UP or not requests:
            return
        wanted = round(100 * _WANTED_RATE * math.ceil(seconds) / requests)
        wanted = max(_SHARES[0], min(_SHARES[-1], wanted))
        # The first readings may be from before the split, so a higher share has to wait.
        routed = self._notes.routed
        may_rise = routed is not None and self._now.at - routed.at >= 2.5
        for measure in (failure_metrics.failed_reads, failure_metrics.failed_writes):
            may_rise &= not measure(self._since(first), self._notes.share / 100).is_suspicious
        if wanted * 2.5 <= self._notes.share or (
            may_rise and wanted >= self._notes.share * 2.5
        ):
            self._notes = replace(self._notes, share=wanted)
            self._generation += 1

    def _deal_again(self) -> None:
        """Assign the visitors anew if they are few, and all stick to the old version."""
        notes, since = self._notes, self._notes.dealt
        if since is None or self._generation != self._canary.generation:
            self._notes = replace(notes, dealt=self._now)
            return
        if not (self._is_automatic and self._is_faultless) or notes.share != _SHARES[-1]:
            return
        if self._now.at - since.at < _QUIET or self._new.requests >= FEWEST_GOOD:
            return
        period = self._since(since)
        if period.new.total.requests:
            self._notes = replace(notes, dealt=self._now)
        elif period.old.total.requests >= _STARVED and self._generation < _MOST_DEALS:
            self._notes = replace(notes, dealt=self._now)
            self._generation += 1

    def _ask_for_probes(self) -> None:
        """Probe at the start, and more often after the warm-up if one failed."""
        rounds, asked = self._reading.probes, self._notes.rounds
        if not self._is_serving or asked != len(rounds):
            return
        if asked >= len(_PROBES):
            is_due = self._now.at - self._notes.probed_at >= _PROBE_INTERVAL
            self._probe = _PROBES[0] if is_due and self._awaits_answer() else 0
        elif not rounds or (rounds[0].new_failed and self._elapsed > _WARM_UP + 0.5):
            self._probe = _PROBES[asked]
        if self._probe:
            self._notes = replace(self._notes, rounds=asked + 1, probed_at=self._now.at)

    def _awaits_probes(self) -> bool:
        rounds = self._reading.probes
        is_open = not rounds or (len(rounds) == 1 and rounds[0].new_failed > 0)
        return (is_open and self._elapsed < 2 * _PROBE_WAIT) or self._awaits_answer()

    def _awaits_answer(self) -> bool:
        """Whether the new version answers no probe, and another round may show why.

        An outage of both versions gets the canary's duration to end.
        """
        if not (self._is_automatic and self._rounds):
            return False
        last = self._rounds[-1]
        is_early = self._elapsed < self._canary.settings.duration
        return last.only_old_answers or (last.both_fail and is_early)

    def _only_old_answers(self) -> bool:
        """One round may fall between the recoveries of the versions, so it takes two."""
        needed = 1 if self._elapsed >= longest(self._canary.settings) else 2
        last = self._rounds[-needed:]
        return len(last) == needed and all(probes.only_old_answers for probes in last)

    def _findings(self) -> list[Finding]:
        measures = {
            Harm.FAILED_READS: failure_metrics.failed_reads,
            Harm.UNREPEATED_READS: failure_metrics.unrepeated_reads,
            Harm.FAILED_WRITES: failure_metrics.failed_writes,
            Harm.SLOWNESS: failure_metrics.slowness,
        }
        periods, share = self._notes.periods, self._notes.share / 100
        findings = [
            measure(self._since(periods[harm]), share)
            for harm, measure in measures.items()
            if harm in periods
        ]
        # The first round only warms the new version up, and the third and later ones are small.
        return findings + [
            failure_metrics.failed_probes(probes) for probes in self._reading.probes[1:2]
        ]

    def _is_verdict(self, finding: Finding) -> bool:
        if finding.harm in (Harm.FAILED_READS, Harm.FAILED_PROBES):
            return True
        since = self._notes.suspected.get(finding.harm)
        return since is not None and self._now.at - since <= _SUSPECTED_FOR

    def _begin_pause(self, findings: list[Finding]) -> None:
        notes, now = self._notes, self._now
        is_spent = (
            len(notes.pauses) == _MOST_PAUSES and now.at - notes.pauses[0] < _PAUSE_PERIOD
        )
        if notes.pause or is_spent or not self._is_serving or self._reads_decide_soon():
            return
        if finding := next((finding for finding in findings if finding.is_convincing), None):
            took = max(1.0, now.at - notes.periods[finding.harm].at)
            self._notes = replace(
                notes, pause=Pause(finding=finding, took=took, began=now, calm=now)
            )

    def _is_warm(self) -> bool:
        """Whether failed reads have been counted for a while."""
        warm = self._notes.periods.get(Harm.FAILED_READS)
        return warm is not None and self._now.at - warm.at >= _WARM_UP

    def _reads_decide_soon(self) -> bool:
        """Whether reads fail too, so that a pause would only delay the verdict."""
        if self._is_warm():
            return False
        period = self._since(self._notes.cold)
        return 2 * failure_metrics.failed_reads(period, 0.5).new_harmed >= max(
            1, period.new.writes.failed
        )

    def _ending(self, findings: list[Finding]) -> tuple[Outcome, str] | None:
        """Return how an automatic canary ends, if it is time."""
        notes, settings = self._notes, self._canary.settings
        if broken := self._broken_old_version():
            return broken
        if self._only_old_answers():
            return Outcome.ROLL_BACK, finding_text(
                failure_metrics.failed_probes(self._rounds[-1])
            )
        doubts = [finding for finding in findings if self._is_doubt(finding)]
        doubts += self._failed_warm_up()
        is_second_look = bool(notes.pauses) and self._now.at - notes.pauses[-1] < _SECOND_LOOK
        is_open = bool(doubts or notes.pause) or is_second_look or self._awaits_probes()
        if is_open and self._elapsed < longest(settings):
            return None
        requests, probes = self._new.requests, probes_text(self._reading.probes)
        if doubts:
            return Outcome.NOT_JUDGED, f"no clear result: {finding_text(doubts[0])}"
        if not self._reading.has_counters:
            is_late = self._elapsed >= _COUNTER_WAIT
            return (Outcome.NOT_JUDGED, f"no request counters, {probes}") if is_late else None
        if self._elapsed < settings.duration and not self._has_little_to_learn():
            return None
        if requests < _FEWEST_REQUESTS:
            return Outcome.NOT_JUDGED, f"{requests_text(requests)}, {probes}"
        if 2 * self._new.failed >= requests:
            return Outcome.NOT_JUDGED, f"too many requests fail to compare ({self._failures()})"
        failures = f" ({self._failures()})" if self._new.failed else ""
        return Outcome.PASSED, f"no harm seen in {requests_text(requests)}{failures}"

    def _failed_warm_up(self) -> list[Finding]:
        """Return the failed reads of a warm-up that is not over, or has only just ended."""
        finding = failure_metrics.failed_reads(
            self._since(self._notes.cold), self._notes.share / 100
        )
        return [finding] if finding.is_suspicious and not self._is_warm() else []

    def _failures(self) -> str:
        new, old = self._new, self._old
        return (
            f"new: {new.failed} of {new.requests} failed, old: {old.failed} of {old.requests}"
        )

    def _is_doubt(self, finding: Finding) -> bool:
        """Whether a finding is worth more time. Harm that ended with the warm-up is not."""
        if not finding.is_suspicious:
            return False
        midway = self._notes.midway
        return midway is None or finding.counts_in(self._since(midway).new)[0] > 0

    def _has_little_to_learn(self) -> bool:
        """Whether nothing fails, and the rest of the duration would hardly change that."""
        routed, settings = self._notes.routed, self._canary.settings
        if routed is None or (seconds := self._now.at - routed.at) < _QUIET:
            return False
        if not self._is_faultless:
            return False
        rate = self._requests_since(routed) / seconds
        most = rate * settings.duration * (settings.share or _SHARES[-1]) / 100
        if most + self._new.requests < _FEWEST_REQUESTS:
            return True
        if settings.seconds or self._elapsed < _SHORTEST or self._notes.pauses:
            return False
        share = self._notes.share / 100
        coming = rate * share * (settings.duration - self._elapsed)
        return rules_out_harm(self._new.requests, coming, share) and not self._may_be_slow()

    def _may_be_slow(self) -> bool:
        """A version that is fast while its caches are cold need not be measured again."""
        if self._canary.settings.judge is not Judged.ALL:
            return False
        since = self._notes.periods.get(Harm.SLOWNESS)
        periods = (self._now.sides, self._since(since))
        return not any(map(failure_metrics.is_clearly_fast, periods))

    def _broken_old_version(self) -> tuple[Outcome, str] | None:
        """End the canary if the old version fails: the new one may be a fix that cannot wait.

        Probes alone prove nothing then, since the deploy itself may have caused the outage.
        """
        old, new = self._old, self._new
        rounds = self._reading.probes
        if not self._is_faultless or not rounds or rounds[-1].new_failed:
            return None
        if 3 * old.failed < old.requests:
            return None
        share = old.requests / max(1, old.requests + new.requests)
        if new.requests >= _FEWEST_REQUESTS and evidence(old.failed, 0, share) >= CONVINCING:
            failures = f"{old.failed} of {old.requests} failed on the old version"
            return Outcome.PASSED, f"no harm seen in {requests_text(new.requests)}; {failures}"
        if rounds[-1].old_failed == rounds[-1].sent > 0:
            return Outcome.NOT_JUDGED, probes_text(rounds)
        return None

    def _ruling(self, outcome: Outcome, sentence: str) -> Ruling:
        notes = self._notes
        if outcome is Outcome.ROLL_BACK:
            sentence = with_way_to_accept(sentence, self._reading.probes)
        slow_bucket = failure_metrics.first_slow_bucket(self._old)
        result = CanaryResult(
            message=with_silent_nodes(sentence, self._reading.silent_nodes),
            is_judged=outcome in (Outcome.PASSED, Outcome.ROLL_BACK),
            old=_numbers(self._old, slow_bucket),
            new=_numbers(self._new, slow_bucket),
        )
        return Ruling(
            outcome=outcome,
            result=result,
            share=0 if notes.pause else notes.share,
            generation=self._generation,
            probe=self._probe if outcome is Outcome.GO_ON else 0,
            notes=notes,
        )


def _numbers(counts: Totals, slow_bucket: int) -> RequestCounts:
    slow = failure_metrics.slow_requests(counts, slow_bucket)
    return RequestCounts(requests=counts.requests, failed=counts.failed, slow=slow)
