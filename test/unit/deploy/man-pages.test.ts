/**
 * Tests that the man pages cover every command and option, and that no text is mistaken for a roff
 * macro.
 */
import assert from 'node:assert/strict';
import { test } from 'node:test';
import { commandName } from '../../../cli/command-interface.ts';
import { COMMANDS } from '../../../cli/command-list.ts';
import {
  renderConfigFileManPage,
  renderWeaveManPage,
  renderWeaverManPage,
} from '../../../deploy/package/man-pages.ts';
import { optionSpecs } from '../../../router/options/option-table.ts';

/** Removes roff escapes to get the text that a terminal displays. */
const shown = (page: string): string => page.replaceAll('\\-', '-').replaceAll('\\&', '');

test('the man pages document every command and option', () => {
  const [weave, weaver, settings] = [
    renderWeaveManPage,
    renderWeaverManPage,
    renderConfigFileManPage,
  ].map((page) => shown(page('3.0.0'))) as [string, string, string];
  for (const name of [
    ...COMMANDS.filter(({ describe }) => describe).map(commandName),
    'route add',
    'status peers',
  ]) {
    assert.match(weave, new RegExp(`^\\.SS weave ${name}\\b`, 'm'));
  }
  for (const option of [
    /--ttl +TIME/,
    /-f, --format +TEMPLATE/,
    /--output +text\|json/,
    /--site +NAME/,
  ]) {
    assert.match(weave, option);
  }
  for (const name of Object.keys(optionSpecs)) {
    assert.match(weaver, new RegExp(`^\\.B --?${name}( VALUE)?$`, 'm'));
  }
  assert.match(settings, /^\.B ipalloc-range: VALUE$/m);
  assert.doesNotMatch(settings, /^\.B (password|help|take-over): /m, 'not allowed in the file');
});

test('no man page line starts with a dot unless it is a known roff macro', () => {
  for (const page of [renderWeaveManPage, renderWeaverManPage, renderConfigFileManPage]) {
    const macros = page('3.0.0').match(/^[.'].*/gm) ?? [];
    const known = /^\.(TH|SH|SS|TP|PP|RS|RE|EX|EE|br|B|BR|I)\b/;
    assert.deepEqual(
      macros.filter((line) => !known.test(line)),
      [],
    );
  }
});
