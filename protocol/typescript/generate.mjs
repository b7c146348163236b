// Writes `src/wire.ts` from the OpenAPI description of a node: `node generate.mjs http://127.0.0.1:8000`.

import { writeFileSync } from "node:fs";
import { fileURLToPath } from "node:url";

const ROUTES = {
  queue:
    "send send-batch receive ack ack-batch ack-and-receive nack extend snooze progress state result cancel run declare " +
    "steps step late-step resume-steps fail-step handle-step ignore-steps finish-call signal show set-flow search retry decline suspicion ended " +
    "emit events map finish-items report-log",
  access: "check",
  job: "announce-worker tasks",
  cluster: "show",
  topic: "declare publish-batch subscribe unsubscribe show list delete",
  schedule: "put show run pause resume delete",
  lock: "acquire renew hold-at-least release explain",
  cache: "get put put-batch add delete delete-prefix fill watch-keys",
};
/** The integers that may need all 64 bits. */
const WIDE = ["id", "ids", "token", "replaced", "replaced_by", "by", "sum"];

export async function generate(url) {
  const response = await fetch(`${url}/openapi.json`);
  const { paths, components } = await response.json();
  const named = new Map();

  function type(schema, field) {
    if (schema.$ref) {
      const name = schema.$ref.split("/").pop();
      if (!named.has(name)) {
        // The placeholder ends the recursion of a type that refers to itself.
        named.set(name, "");
        named.set(name, type(components.schemas[name]));
      }
      return name;
    }
    if (schema.enum) return schema.enum.map((word) => JSON.stringify(word)).join(" | ");
    if (schema.properties) {
      const member = ([name, of]) => `${name}${schema.required?.includes(name) ? "" : "?"}: ${type(of, name)}`;
      return `{ ${Object.entries(schema.properties).map(member).join("; ")} }`;
    }
    if (schema.type === "object") return `Record<string, ${type(schema.additionalProperties)}>`;
    if (schema.type === "array") {
      const item = type(schema.items, field);
      return item.includes(" | ") ? `(${item})[]` : `${item}[]`;
    }
    if (schema.type === "integer") return WIDE.includes(field) ? "number | bigint" : "number";
    return schema.type ?? "unknown";
  }

  const routes = Object.entries(ROUTES).flatMap(([area, verbs]) => verbs.split(" ").map((verb) => `${area}/${verb}`));
  const rows = routes.map((route) => {
    const { requestBody, responses } = paths[`/v1/${route}`].post;
    const request = type(requestBody.content["application/json"].schema);
    const answer = type(responses[200].content["application/json"].schema);
    return `  "${route}": { request: ${request}; answer: ${answer} };`;
  });
  const types = [...named.keys()].sort().map((name) => `export type ${name} = ${named.get(name)};`);
  const head = "// The routes of /v1 that the package uses. generate.mjs writes this file.";
  return [head, "", "export interface Routes {", ...rows, "}", "", ...types, ""].join("\n");
}

if (process.argv[1] === fileURLToPath(import.meta.url)) {
  writeFileSync(new URL("src/wire.ts", import.meta.url), await generate(process.argv[2] ?? "http://127.0.0.1:8000"));
}
