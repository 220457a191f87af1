/**
 * Checks that the list of invalid settings deployed by `cluster/newcomer.test.ts` covers every
 * setting.
 */
import assert from 'node:assert/strict';
import { readFileSync } from 'node:fs';
import { join } from 'node:path';
import { test } from 'node:test';
import { parse, parseAllDocuments } from 'yaml';
import { manifestText } from '../../support/cluster/cluster.ts';
import { type PodSpec, WRONG_SETTINGS } from '../../support/cluster/wrong-settings.ts';
import { projectRoot } from '../../support/vectors.ts';

/** Structural keys, which are covered through the entries that they contain or identify. */
const PARTS = ['containers', 'volumes', 'name', 'env', 'volumeMounts'];

test('every setting in the manifest, Helm chart and documentation is tested with an invalid value', () => {
  const objects = parseAllDocuments(manifestText('base/weave-net.yaml')).map((document) =>
    document.toJS(),
  );
  const spec: PodSpec = objects.find(({ kind }) => kind === 'DaemonSet').spec.template.spec;
  const [container = { env: [] }] = spec.containers;
  const manual = readFileSync(join(projectRoot, 'docs/kubernetes.md'), 'utf8');
  const table = /## Settings\n[^|]*((?:\|.*\n)+)/.exec(manual)?.[1] ?? '';
  const variables = table.split('\n').flatMap((row) => row.split('|')[1]?.match(/`\w+`/g) ?? []);
  assert.ok(variables.length > 15);
  const values: Record<string, object> = parse(manifestText('chart/values.yaml'));
  const settings = [
    ...Object.entries(values).flatMap(([key, value]) => {
      if (PARTS.includes(key)) return [];
      const inner = key in WRONG_SETTINGS ? [] : Object.keys(value);
      return inner.length === 0 ? key : inner.map((name) => `${key}.${name}`);
    }),
    ...variables.map((text) => text.slice(1, -1)),
    ...container.env.map(({ name }) => name),
    ...spec.volumes.map(({ name }) => `volume ${name}`),
    ...[...Object.keys(spec), ...Object.keys(container)].filter((key) => !PARTS.includes(key)),
  ];
  assert.deepEqual(
    settings.filter((name) => !(name in WRONG_SETTINGS)),
    [],
  );
});
