/**
 * Checks that the alert rules and the Grafana dashboard use only existing metrics, and runs
 * `promtool` on the rules if it is installed.
 *
 * @tools prometheus
 * @suite ci
 */
import assert from 'node:assert/strict';
import { readFileSync } from 'node:fs';
import { join } from 'node:path';
import { test } from 'node:test';
import { parse } from 'yaml';
import { findSources } from '../../../scripts/reference/sources.ts';
import { requireTool } from '../../support/requirements.ts';
import { run } from '../../support/shell.ts';
import { projectRoot } from '../../support/vectors.ts';

const FOLDER = join(projectRoot, 'deploy/kubernetes/chart/monitoring');
const ALERTS = join(FOLDER, 'alerts.yaml');

interface Rules {
  readonly groups: readonly {
    readonly rules: readonly { readonly alert: string; readonly expr: string }[];
  }[];
}

/** Returns the metric names in every source file that defines a metric. */
function knownMetrics(): ReadonlySet<string> {
  const sources = findSources(projectRoot, /\bname: 'weave(npc)?_/);
  return new Set(sources.flatMap(({ text }) => namesIn(text)));
}

const namesIn = (expression: string): string[] =>
  expression.match(/\bweave(?:npc)?_[a-z_]+/g) ?? [];

test('the alert rules and the Grafana dashboard use only metrics that exist', () => {
  const known = knownMetrics();
  const { groups } = parse(readFileSync(ALERTS, 'utf8')) as Rules;
  const alerts = groups.flatMap(({ rules }) => rules.map(({ expr }) => expr));
  const dashboard = JSON.parse(readFileSync(join(FOLDER, 'dashboard.json'), 'utf8')) as {
    readonly panels: readonly { readonly targets: readonly { readonly expr: string }[] }[];
  };
  const queries = dashboard.panels.flatMap(({ targets }) => targets.map(({ expr }) => expr));
  assert.ok(alerts.length > 5 && queries.length > 10);
  const unknown = [...alerts, ...queries].flatMap(namesIn).filter((name) => !known.has(name));
  assert.deepEqual(unknown, []);
});

test('promtool accepts the alert rules', async (t) => {
  if (!requireTool(t, 'promtool')) return;
  const { code, stdout, stderr } = await run(['promtool', 'check', 'rules', ALERTS]);
  assert.equal(code, 0, stdout + stderr);
});
