/** Tests `weave report -f` templates, including malicious ones. */
import assert from 'node:assert/strict';
import { test } from 'node:test';
import { RequestError } from '../../../../lib/core/errors.ts';
import { preserveEmptyJsonArrays, toSortedDictionary } from '../../../../lib/core/report-json.ts';
import { renderReportTemplate } from '../../../../router/report/render-go-template.ts';
import { fc } from '../../../support/fast-check.ts';

const MAX_CHARS = 16 * 1024 * 1024;
const report = {
  Version: '2.8.1',
  Ready: true,
  Router: {
    UID: 9856658877133865692n,
    Targets: ['a', 'b'],
    None: [],
    TrustedSubnets: preserveEmptyJsonArrays([]),
    Attrs: toSortedDictionary({ name: 'sleeve', mtu: 1438 }),
    Peers: [
      { Name: 'p1', Connections: ['x', 'y'] },
      { Name: 'p2', Connections: [] },
    ],
  },
  DNS: undefined,
};

test('report templates produce the same output as in Weave Net 2', () => {
  const examples: readonly (readonly [string, string])[] = [
    ['{{.Version}} {{ .Ready }}', '2.8.1 true'],
    ['{{json .Version}}', '"2.8.1"'],
    ['{{json .Router.UID}} {{.Router.UID}}', '9856658877133865692 9856658877133865692'],
    ['{{json .Router.None}} {{json .Router.TrustedSubnets}} {{json .DNS}}', 'null [] null'],
    ['{{range .Router.Targets}}{{.}}{{"\\n"}}{{end}}', 'a\nb\n'],
    ['{{range .Router.Peers}}{{.Name}}:{{range .Connections}}{{.}}{{end}};{{end}}', 'p1:xy;p2:;'],
    ['{{len .Router.Targets}} {{len .Router.None}} {{len .Router.Attrs}}', '2 0 2'],
    ['{{.Router.Targets}} {{.Router.Attrs.mtu}} {{.DNS}}', '[a b] 1438 <no value>'],
    ['no action', 'no action'],
  ];
  for (const [template, expected] of examples) {
    assert.equal(renderReportTemplate(template, report, MAX_CHARS), expected, template);
  }
});

test('rejects invalid or unsupported report templates with an explanation', () => {
  const wrong: readonly (readonly [string, RegExp])[] = [
    [
      'x{{.Router.Nope}}',
      /^template: field \.Router\.Nope does not exist\. .* weave report \| jq \.$/,
    ],
    ['{{.DNS.Domain}}', /field \.DNS\.Domain does not exist/],
    ['{{', /\{\{ has no closing \}\}/],
    ['{{if .Ready}}yes{{end}}', /unsupported action \{\{if \.Ready\}\}/],
    ['{{.Router}}', /use \{\{json \.Router\}\}/],
    ['{{range .Version}}{{end}}', /\.Version is not a list/],
    ['{{len .Router}}', /\.Router is not a list/],
    ['{{range .Router.Peers}}', /no matching \{\{end\}\}/],
    ['{{end}}', /unexpected \{\{end\}\}/],
    ['{{"\\q"}}', /invalid string literal/],
    ['x'.repeat(5000), /longer than/],
  ];
  for (const [template, message] of wrong) {
    const expected = { name: 'RequestError', code: 'template-invalid', message };
    assert.throws(() => renderReportTemplate(template, report, MAX_CHARS), expected, template);
  }
});

test('limits the output size of a report template', () => {
  const large = { list: new Array(200).fill('x'.repeat(100_000)) };
  assert.throws(
    () => renderReportTemplate('{{range .list}}{{.}}{{end}}', large, MAX_CHARS),
    /output is longer than 16777216 characters/,
  );
});

test('any report template either renders or fails with a RequestError', async () => {
  const piece = fc.constantFrom(
    ...['{{', '}}', '.Router', '.', ' ', 'range', 'end', 'json', 'len', '"a"', '{{end}}', '\n'],
    ...['{{range .Router.Peers}}', '{{.Name}}', '.__proto__', '.constructor'],
  );
  await fc.assert(
    fc.property(fc.array(fc.oneof(piece, fc.string()), { maxLength: 20 }), (pieces) => {
      try {
        renderReportTemplate(pieces.join(''), report, MAX_CHARS);
      } catch (error) {
        assert.ok(error instanceof RequestError, String(error));
      }
    }),
    { numRuns: 1000 },
  );
});
