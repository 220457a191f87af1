/** Tests the conversion between the report and the document of `GET /report`. */
import assert from 'node:assert/strict';
import { test } from 'node:test';
import { fromServedReport } from '../../../../lib/api/report-layout.ts';
import { stringifyReportJson } from '../../../../lib/core/report-json.ts';
import { buildReport } from '../../../../router/report/build-report.ts';
import { type ServedReport, serve } from '../../../support/served-report.ts';
import { loadVectors } from '../../../support/vectors.ts';
import { sampleReportInput } from '../../router/report/report-rig.ts';

const { cases } = loadVectors<{ cases: { title: string; report: string }[] }>('status-pages.json');

const overTheWire = (value: unknown) => JSON.parse(stringifyReportJson(value));

/** Omits the values that are served but not read, and keeps the order of the keys. */
const readablePart = ({ Ready, Version, Router, IPAM, DNS }: ServedReport): string =>
  JSON.stringify([
    Ready,
    Version,
    { ...Router, BroadcastRoutes: undefined, CaptureStats: undefined },
    IPAM,
    DNS,
  ]);

for (const { title, report } of cases) {
  test(`a report of Weave Net 2 keeps its keys, order and values: ${title}`, () => {
    const original: ServedReport = JSON.parse(report);
    const read = fromServedReport(original);
    assert.equal(read.localPeer, original.Router.Name);
    assert.deepEqual(read.targets, original.Router.Targets ?? []);
    assert.equal(read.problems, undefined);
    assert.equal(readablePart(overTheWire(serve(read))), readablePart(original));
  });
}

test('a client reads the report that the router built', () => {
  const built = buildReport(sampleReportInput());
  const { listBroadcastRoutes: _, ...expected } = built;
  const read = fromServedReport(overTheWire(serve(built)));
  const plain = (value: object) =>
    JSON.parse(
      JSON.stringify(value, (_key, each) => (typeof each === 'bigint' ? Number(each) : each)),
    );
  assert.deepEqual(plain(read), plain(expected));
});

test("a peer's connections are converted only when they are written", () => {
  const built = buildReport(sampleReportInput());
  const peers = built.peers.map((peer) => ({
    ...peer,
    get connections(): never {
      throw new Error('accessed');
    },
  }));
  const { Router } = serve({ ...built, peers });
  assert.throws(() => Router.Peers?.[0]?.Connections, /accessed/);
});
