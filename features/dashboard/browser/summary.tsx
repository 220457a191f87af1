/** The top of the dashboard: the headline, the network's key figures and the list of problems. */
import { useLayoutEffect } from 'preact/hooks';
import type { HostStatusSummary, OverviewProblem } from '../../../lib/api/network-overview.ts';
import { formatHostList, formatLatency } from '../../../lib/api/overview-format.ts';
import { splitAtQuotedCommands, splitFixAtCommands } from '../../../lib/api/split-at-commands.ts';
import { Command, HostButton, StatusIcon } from './controls.tsx';
import {
  countVersions,
  formatHostCount,
  hasRecovered,
  hostId,
  type NetworkStatus,
} from './use-network-status.ts';

/** Maximum number of entries in the problem list. */
const MAX_PROBLEMS = 6;
const ICON_COLOURS = {
  ok: '%230b7a75',
  unknown: '%23586673',
  warning: '%23b26a00',
  fault: '%23c4262e',
};
const NOT_RESPONDING: NetworkStatus['summary'] = {
  level: 'fault',
  text: 'The router is not responding; the data below is out of date',
};

/** Shows the network's health in the heading, and in the title and icon of the browser tab. */
export function Headline({
  network,
  isStale,
}: {
  network: NetworkStatus | null;
  isStale: boolean;
}) {
  const { level, text } = (isStale ? NOT_RESPONDING : network?.summary) ?? {};
  useLayoutEffect(() => {
    if (level === undefined) return;
    document.title = `${text} · Weave Net`;
    const dot = `<circle cx='4' cy='4' r='4' fill='${ICON_COLOURS[level]}'/>`;
    const icon = `<svg xmlns='http://www.w3.org/2000/svg' viewBox='0 0 8 8'>${dot}</svg>`;
    document.getElementById('icon')?.setAttribute('href', `data:image/svg+xml,${icon}`);
  }, [level, text]);
  return (
    <div role="status">
      <h1 class={level}>{text ?? 'Loading…'}</h1>
    </div>
  );
}

export function Facts({ network }: { network: NetworkStatus }) {
  const lines = [listStatistics(network), listNotes(network)].filter((line) => line.length > 0);
  return (
    <div id="facts">
      {lines.map((line) => (
        <p>
          {line.map((fact) => (
            <span>{fact}</span>
          ))}
        </p>
      ))}
    </div>
  );
}

function listStatistics({ hosts, encryption }: NetworkStatus): string[] {
  const paths = hosts.flatMap(({ path }) => path ?? []);
  const times = paths.flatMap(({ roundTripMs }) => roundTripMs ?? []);
  const median = times.sort((a, b) => a - b)[Math.floor(times.length / 2)];
  const used = hosts.reduce((sum, { addressesInUse }) => sum + (addressesInUse ?? 0), 0);
  return [
    hosts.length > 1 &&
      encryption.replace(/^enabled/, 'Encrypted').replace(/^disabled/, 'Not encrypted'),
    median !== undefined && `${formatLatency(median)} median round trip from ${hosts[0]?.nickname}`,
    used > 0 && `${used.toLocaleString('en')} addresses in use`,
  ].filter((fact) => fact !== false);
}

/**
 * Returns informational notes that need no action: slow hosts, recent recoveries and mixed
 * versions.
 */
function listNotes(network: NetworkStatus): string[] {
  const slow = [...network.rtts.medianRttMsBySlowHost.keys()];
  const [slowestMs = 0] = network.rtts.medianRttMsBySlowHost.values();
  const slowest = `${slow.length > 1 ? 'up to ' : ''}${formatLatency(slowestMs)}`;
  const recovered = network.hosts.flatMap((host, at) => (hasRecovered(network, host) ? at : []));
  const versions = countVersions(network).map(
    ([version, count]) => `${version} (${formatHostCount(count)})`,
  );
  return [
    slow.length > 0 && `Slower than the rest: ${formatHostList(network, slow)} (${slowest})`,
    recovered.length > 0 && `Recovered in the last hour: ${formatHostList(network, recovered)}`,
    versions.length > 1 && `Versions differ: ${versions.join(', ')}`,
  ].filter((note) => note !== false);
}

export const ProblemList = ({
  network: { problems, problemCount, hosts },
}: {
  network: NetworkStatus;
}) => (
  <ul id="problems" aria-label="Problems">
    {problems.slice(0, MAX_PROBLEMS).map((problem) => {
      const host = hosts[problem.host];
      const key = `${host && hostId(host)} ${problem.code} ${problem.subject}`;
      return <ProblemItem key={key} problem={problem} host={host} />;
    })}
    {problemCount > MAX_PROBLEMS && (
      <li class="note">
        <p>
          {problemCount - MAX_PROBLEMS} more are not shown. <Command text="weave status --full" />{' '}
          lists all {problemCount}.
        </p>
      </li>
    )}
  </ul>
);

function ProblemItem(props: { problem: OverviewProblem; host: HostStatusSummary | undefined }) {
  const { severity, message, fix } = props.problem;
  const level = severity === 'fault' ? severity : 'warning';
  return (
    <li class={level}>
      <StatusIcon level={level} />
      <div>
        <p>
          <strong>
            <HostButton host={props.host} />:
          </strong>{' '}
          {withCopyButtons(splitAtQuotedCommands(message))}
        </p>
        {fix && <p class="fix">{withCopyButtons(splitFixAtCommands(fix))}</p>}
      </div>
    </li>
  );
}

const withCopyButtons = (parts: readonly string[]) =>
  parts.map((part, index) => (index % 2 === 1 ? <Command text={part} /> : part));
