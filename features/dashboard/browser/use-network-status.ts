/** Polls the router for the network's status and history. */
import { useEffect, useState } from 'preact/hooks';
import {
  decodeRoundTripTimes,
  type HostStatusSummary,
  type NetworkHistory,
  type NetworkOverview,
  OverviewEndpoints,
} from '../../../lib/api/network-overview.ts';
import type { GetEndpoint } from '../../../lib/core/http/json-endpoint.ts';
import { RttTable } from './rtt-table.ts';

const INTERVAL_MS = 3_000;
const HIDDEN_INTERVAL_MS = 30_000;
const HISTORY_INTERVAL_MS = 60_000;
const TIMEOUT_MS = 10_000;

/** The result of one successful poll. */
export interface NetworkStatus extends NetworkOverview {
  readonly history: NetworkHistory;
  readonly rtts: RttTable;
  readonly fetchedAtMs: number;
  readonly historyFetchedAtMs: number;
}

/**
 * Returns the latest status, which is null until the router has responded, and whether the latest
 * poll failed.
 */
export function useNetwork(): { network: NetworkStatus | null; isStale: boolean } {
  const [network, setNetwork] = useState<NetworkStatus | null>(null);
  const [isStale, setStale] = useState(false);
  useEffect(() => {
    let latest: NetworkStatus | null = null;
    let timer: number;
    const poll = async (): Promise<void> => {
      // A background tab polls less often to reduce load. It still polls so that the tab title
      // stays current.
      const ageMs = performance.now() - (latest?.fetchedAtMs ?? -Infinity);
      if (!document.hidden || ageMs >= HIDDEN_INTERVAL_MS) {
        try {
          latest = await fetchNetwork(latest);
          setNetwork(latest);
          setStale(false);
        } catch {
          setStale(true);
        }
      }
      timer = setTimeout(poll, INTERVAL_MS);
    };
    void poll();
    return () => clearTimeout(timer);
  }, []);
  return { network, isStale };
}

async function fetchNetwork(previous: NetworkStatus | null): Promise<NetworkStatus> {
  const [overview, firstHistory] = await Promise.all([
    fetchJson(OverviewEndpoints.overview),
    previous === null ? fetchJson(OverviewEndpoints.history) : null,
  ]);
  const { hosts } = overview;
  const nowMs = performance.now();
  const current = { ...overview, fetchedAtMs: nowMs };
  if (previous !== null && !isHistoryDue(previous, hosts, nowMs)) {
    return { ...previous, ...current, rtts: new RttTable(hosts, previous.rtts.publishedRttsMs) };
  }
  const history = firstHistory ?? (await fetchJson(OverviewEndpoints.history));
  const names = new Map<string, string>();
  const published = new Map(
    Object.entries(history.roundTrips).map(([from, encoded]) => [
      from,
      decodeRoundTripTimes(encoded, names),
    ]),
  );
  return { ...current, history, historyFetchedAtMs: nowMs, rtts: new RttTable(hosts, published) };
}

/**
 * Returns whether to fetch the history again. It can be large, so it is normally fetched only once
 * a minute. If any host is missing from the history, it is fetched every ten seconds instead.
 */
function isHistoryDue(
  previous: NetworkStatus,
  hosts: NetworkStatus['hosts'],
  nowMs: number,
): boolean {
  // In a large network, hosts without a direct link may have no history.
  const isMissing = hosts
    .slice(1)
    .some(({ name, path }) => name !== null && path !== null && !(name in previous.history.hosts));
  return nowMs - previous.historyFetchedAtMs > HISTORY_INTERVAL_MS / (isMissing ? 6 : 1);
}

async function fetchJson<Reply>({ path }: GetEndpoint<object, Reply>): Promise<Reply> {
  const response = await fetch(path, { signal: AbortSignal.timeout(TIMEOUT_MS) });
  if (!response.ok) throw new Error(await response.text());
  return await response.json();
}

/** Identifies a host across polls, by its peer name or, if that is unknown, by its address. */
export const hostId = ({ name, nickname }: HostStatusSummary): string => name ?? nickname;

/** Returns whether a host is healthy now but had a problem in the last hour. */
export const hasRecovered = (
  { history }: NetworkStatus,
  { name, level }: HostStatusSummary,
): boolean =>
  level === 'ok' && (history.hosts[name ?? '']?.levels ?? []).some((past) => past && past !== 'ok');

/** Returns each router version with the number of hosts that run it, most common first. */
export function countVersions({ hosts }: NetworkStatus): (readonly [string, number])[] {
  const counts = new Map<string, number>();
  for (const version of hosts.map(versionOf)) {
    if (version !== null) counts.set(version, (counts.get(version) ?? 0) + 1);
  }
  return [...counts].sort((a, b) => b[1] - a[1]);
}

export const versionOf = ({ version, isLegacy }: HostStatusSummary): string | null =>
  isLegacy ? '2.x' : version;

export const formatHostCount = (count: number): string =>
  `${count} ${count === 1 ? 'host' : 'hosts'}`;
