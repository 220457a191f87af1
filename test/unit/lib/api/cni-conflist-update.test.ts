/** Tests which CNI configuration files are updated, and the warnings about edited files. */
import assert from 'node:assert/strict';
import { test } from 'node:test';
import {
  buildConflist,
  findConflistProblems,
  updateConflist,
} from '../../../../lib/api/cni-conflist-update.ts';

const SETTINGS = { hairpin: true };
const WEAVE = { name: 'weave', type: 'weave-net', hairpinMode: true };
const LIMITING_WEAVE = { ...WEAVE, capabilities: { bandwidth: true } };
const PORTMAP = { type: 'portmap', capabilities: { portMappings: true }, snat: true };
const BANDWIDTH = { type: 'bandwidth', capabilities: { bandwidth: true } };

const conflist = (...plugins: readonly object[]): string =>
  JSON.stringify({ cniVersion: '0.3.0', name: 'weave', plugins }, null, 4);

test('a missing, empty or unedited CNI configuration is replaced', () => {
  const outdated = buildConflist({ hairpin: false });
  for (const existing of [null, '', outdated, JSON.stringify(JSON.parse(outdated))]) {
    assert.equal(updateConflist(existing, SETTINGS), buildConflist(SETTINGS));
  }
});

test("Weave Net 2's CNI configuration is updated but keeps the version that a rollback needs", () => {
  const updated = updateConflist(conflist(WEAVE, PORTMAP), SETTINGS);
  assert.deepEqual(JSON.parse(updated).plugins, [LIMITING_WEAVE, PORTMAP]);
  const { cniVersion, plugins } = JSON.parse(updateConflist(updated, { hairpin: false }));
  assert.deepEqual([cniVersion, plugins[0].hairpinMode], ['0.3.0', false]);
});

test('an edited CNI configuration is never changed', () => {
  for (const edited of [
    buildConflist(SETTINGS).replace('"hairpinMode": true', '"hairpinMode": false'),
    buildConflist(SETTINGS).replace('0.4.0', '1.0.0'),
    conflist({ ...WEAVE, hairpinMode: false }, PORTMAP),
    conflist(WEAVE, PORTMAP, { type: 'tuning' }),
    '{',
    'null',
  ]) {
    assert.equal(updateConflist(edited, SETTINGS), edited);
  }
});

test('a warning is reported when manual edits to the CNI configuration disable a feature', () => {
  const cases: readonly (readonly [string, RegExp])[] = [
    [conflist(WEAVE, PORTMAP), /bandwidth annotations of pods are ignored/],
    [conflist(LIMITING_WEAVE), /host ports of pods are ignored/],
    [conflist(LIMITING_WEAVE, PORTMAP, BANDWIDTH), /several plugins have the "bandwidth"/],
    [conflist({ ...LIMITING_WEAVE, hairpinMode: false }, PORTMAP), /HAIRPIN_MODE=true is ignored/],
    ['{', /the file is invalid/],
  ];
  for (const [text, expected] of cases) {
    assert.match(findConflistProblems(text, SETTINGS) ?? '', expected);
  }
  for (const text of [
    buildConflist(SETTINGS),
    conflist(WEAVE, PORTMAP, BANDWIDTH),
    conflist({ ...WEAVE, capabilities: { bandwidth: false, portMappings: false } }),
  ]) {
    assert.equal(findConflistProblems(text, SETTINGS), null);
  }
});
