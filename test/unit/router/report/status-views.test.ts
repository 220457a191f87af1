/** Compares the status output with output recorded from Weave Net 2 for the same reports. */

import assert from 'node:assert/strict';
import { test } from 'node:test';
import { fromServedReport } from '../../../../lib/api/report-layout.ts';
import { renderStatus, statusViewRenderers } from '../../../../router/report/status-views.ts';
import { emptyReport } from '../../../support/fakes/reporter.ts';
import { listOwners, type ServedReport } from '../../../support/served-report.ts';
import { loadVectors } from '../../../support/vectors.ts';

interface Case {
  readonly title: string;
  readonly report: string;
  readonly pages: Readonly<Record<string, { status: number; body: string }>>;
}

const { cases } = loadVectors<{ cases: Case[] }>('status-pages.json');

/**
 * Sorts connections and peers, whose order is unspecified, keeping each peer's indented lines with
 * that peer.
 */
function sorted(page: string): string[] {
  const groups: string[][] = [];
  for (const line of page.split('\n')) {
    if (line.startsWith('   ') && groups.length > 0) groups.at(-1)?.push(line);
    else groups.push([line]);
  }
  return groups.map(([head, ...rest]) => [head, ...rest.sort()].join('\n')).sort();
}

/** Normalises retry times and the space before `mtu=`, which Weave Net 2 omits. */
const normal = (page: string): string =>
  page
    .replaceAll('encrypted=truemtu=', 'encrypted=true mtu=')
    .replaceAll(/retry: \d{4}-.*/g, 'retry: TIME ');

for (const { title, report, pages } of cases) {
  test(`status output matches output captured from Weave Net 2: ${title}`, () => {
    const data = JSON.parse(report) as ServedReport;
    // The allocator supplies the summary and the owners, which Weave Net 2's report lacks.
    const summary = /Status: (.*)/.exec(pages['/status']?.body ?? '')?.[1];
    const ours = fromServedReport({
      ...data,
      WeaveNet: { ipam: data.IPAM && { summary, owners: listOwners(data) } },
    });
    for (const [path, expected] of Object.entries(pages)) {
      const render = path === '/status' ? renderStatus : statusViewRenderers.get(path.slice(8));
      const page = render?.(ours);
      if (expected.status === 500) {
        assert.equal(page, null, path);
        continue;
      }
      assert.ok(typeof page === 'string', path);
      if (path === '/status/ipam') {
        assert.equal(
          page.split('\n')[0],
          expected.body.split('\n')[0],
          'the local peer is listed first',
        );
      }
      if (path === '/status') {
        // The report and the status were recorded separately, so connection states may differ
        // between them.
        const state = /\((?:\d+ \w+(?:, )?)+\)/;
        const both = [page, expected.body].map((text) =>
          title.includes('host2') ? text.replace(state, '(…)') : text,
        );
        assert.equal(both[0], both[1], path);
      } else assert.deepEqual(sorted(normal(page)), sorted(normal(expected.body)), path);
    }
  });
}

test('weave status formats a single protocol version and the plugin section', () => {
  const report = emptyReport();
  const page = (changed: Partial<ServedReport>): string =>
    renderStatus(fromServedReport({ ...report, ...changed }));
  const singleVersion = { ...report.Router, ProtocolMinVersion: 2 };
  assert.match(page({ Router: singleVersion }), /Protocol: weave 2\n/);
  const plugin = page({ Plugin: { Config: {}, DriverName: 'weave' } });
  assert.ok(plugin.endsWith('\n        Service: plugin (legacy)\n     DriverName: weave\n'));
});
