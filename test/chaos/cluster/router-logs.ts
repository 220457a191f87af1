/** Collects the logs of all Weave Net containers before the kubelet deletes them. */
import { readdirSync, readFileSync, statSync } from 'node:fs';
import { join } from 'node:path';
import type { ClusterNode } from '../../support/cluster/node.ts';

export interface LogLine {
  readonly atMs: number;
  readonly node: string;
  readonly text: string;
}

/** Matches the lines that the test's own forbidden probes cause. */
const BLOCKED_PROBE = /blocked by Weave NPC/;

export class RouterLogs {
  readonly #nodes: readonly ClusterNode[];
  readonly #onLine: (line: LogLine) => void;
  readonly #lines: LogLine[] = [];
  readonly #bytesRead = new Map<string, number>();

  constructor(nodes: readonly ClusterNode[], onLine: (line: LogLine) => void) {
    this.#nodes = nodes;
    this.#onLine = onLine;
  }

  poll(): void {
    for (const node of this.#nodes) {
      const directory = node.path('/var/log/pods');
      for (const pod of list(directory).filter((name) => name.includes('_weave-net-'))) {
        const container = join(directory, pod, 'weave');
        for (const name of list(container)) this.#read(node.name, join(container, name));
      }
    }
  }

  since(sinceMs: number): LogLine[] {
    this.poll();
    return this.#lines.filter(({ atMs }) => atMs >= sinceMs).sort((a, b) => a.atMs - b.atMs);
  }

  /** Describes the longest time in which no router logged anything, and what ended it. */
  describeLongestSilence(sinceMs: number): string {
    const lines = [...this.since(sinceMs), { atMs: Date.now(), node: '', text: '' }];
    const gaps = lines.map(({ atMs }, index) => atMs - (lines[index - 1]?.atMs ?? sinceMs));
    const longest = Math.max(...gaps);
    const { node = '', text = '' } = lines[gaps.indexOf(longest)] ?? {};
    const end = node === '' ? 'the step ended' : `${node}: ${text.slice(0, 140)}`;
    return `no router logged for ${(longest / 1000).toFixed(0)} s, until ${end}`;
  }

  #read(node: string, path: string): void {
    const start = this.#bytesRead.get(path) ?? 0;
    if ((statSync(path, { throwIfNoEntry: false })?.size ?? 0) <= start) return;
    const bytes = orElse(() => readFileSync(path), Buffer.alloc(0));
    const end = Math.max(start, bytes.lastIndexOf('\n') + 1);
    this.#bytesRead.set(path, end);
    // The runtime prefixes each line with its time, stream and a flag.
    const pattern = /^(\S+) \S+ \S+ (?:(\w+): [\d/]+ [\d:.]+ )?(.*)$/gm;
    for (const [, time = '', level, rest] of `${bytes.subarray(start, end)}`.matchAll(pattern)) {
      const line = { atMs: Date.parse(time), node, text: `${level ?? ''} ${rest}`.trim() };
      if (BLOCKED_PROBE.test(line.text)) continue;
      this.#lines.push(line);
      this.#onLine(line);
    }
  }
}

/** Returns a fallback if a file disappears while it is being read. */
export function orElse<T>(read: () => T, fallback: T): T {
  try {
    return read();
  } catch {
    return fallback;
  }
}

const list = (directory: string): string[] => orElse(() => readdirSync(directory), []);
