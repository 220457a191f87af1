/** Interprets the loss measurements of a connection, and detects that UDP may be throttled. */

import type {
  ConnectionStatusReport,
  LinkMeasurements,
  RouterStatusReport,
} from '../api/status-report.ts';
import { sh } from '../core/shell.ts';
import { isTcpForced } from './connection-problems.ts';

/** Minimum loss at which a connection is reported as lossy. */
export const LOSSY_PERCENT = 5;
/** Minimum number of lossy intervals for loss to be persistent. An outage affects one or two. */
const MIN_LOSSY_INTERVALS = 5;
/**
 * The range of throughput in which loss suggests throttling. Less traffic cannot have reached a
 * rate limit, and loss at a higher rate is ordinary congestion.
 */
const THROTTLED_BITS_PER_SECOND = { min: 50_000, max: 10_000_000 };
/** Minimum number of frames for a percentage to be meaningful. Probes cover quieter links. */
const MIN_FRAMES = 100;
/** Number of probes that may have escaped random loss by chance, which matters in small samples. */
const CHANCE_MARGIN_PROBES = 2;

const percentOf = (part: number, whole: number): number =>
  Math.round((1000 * part) / Math.max(whole, 1)) / 10;

function frameLossPercentOf({ frameLoss: loss }: LinkMeasurements): number {
  const directions = loss === undefined ? [] : [loss.outbound, loss.inbound];
  const measured = directions.filter(({ frames }) => frames >= MIN_FRAMES);
  return Math.max(0, ...measured.map(({ lost, frames }) => percentOf(lost, frames)));
}

/**
 * Returns the loss to show for a connection, or null if it has not been measured. This is the
 * highest of three values: the loss of probes, of outbound frames, and of inbound frames.
 */
export const lossPercentOf = (connection: LinkMeasurements): number | null =>
  connection.roundTrip == null
    ? null
    : Math.max(
        percentOf(connection.roundTrip.lost, connection.roundTrip.probes),
        frameLossPercentOf(connection),
      );

/** Reports whether frames are lost persistently over UDP, at a rate too low for congestion. */
export function losesFramesAtLowRate(connection: ConnectionStatusReport): boolean {
  const { lossyIntervals: intervals = 0, lossyBitsPerSecond: rate = 0 } =
    connection.frameLoss ?? {};
  const { min, max } = THROTTLED_BITS_PER_SECOND;
  const isPersistent =
    intervals >= MIN_LOSSY_INTERVALS && frameLossPercentOf(connection) >= LOSSY_PERCENT;
  return isPersistent && rate >= min && rate <= max && !isTcpForced(connection);
}

/**
 * Reports whether probes are lost less than half as often as frames. A policer lets small probes
 * pass, whereas random loss, for example on Wi-Fi, affects probes and frames alike.
 */
function sparesProbes(connection: ConnectionStatusReport): boolean {
  const { probes = 0, lost = 0 } = connection.roundTrip ?? {};
  const expectedLost = (probes * frameLossPercentOf(connection)) / 100;
  return lost + CHANCE_MARGIN_PROBES < expectedLost / 2;
}

/** Describes loss that suggests throttled UDP. Returns null if there is none. */
export function describeThrottling(connection: ConnectionStatusReport): string | null {
  if (!losesFramesAtLowRate(connection) || !sparesProbes(connection)) return null;
  const megabits = (connection.frameLoss?.lossyBitsPerSecond ?? 0) / 1e6;
  return `${lossPercentOf(connection)} % packet loss at only ${megabits.toFixed(1)} Mbit/s`;
}

/** Returns advice that adds a peer to `--force-tcp` and keeps the hosts that are already listed. */
export function adviseForcingTcp(
  { peer, nickname = '' }: ConnectionStatusReport,
  report: RouterStatusReport,
): string {
  // The option does not accept every nickname: `all` is reserved, and IP addresses are refused.
  const host = /^(?!all$)[a-z][\w.-]*$/i.test(nickname) ? nickname : peer;
  const hosts = [...(report.forceTcp ?? []), host].join(',');
  return report.podNetwork == null
    ? sh`if UDP is throttled on this path, run 'weave launch --force-tcp=${hosts}'`
    : `if UDP is throttled on this path, set WEAVE_FORCE_TCP=${hosts} in the DaemonSet, which moves every node's link to ${host} to TCP`;
}
