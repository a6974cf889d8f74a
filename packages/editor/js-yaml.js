// The parts of js-yaml that kvnode/server/api/ui/code-editor.js uses. bundle.js patches the library.
export {
  binaryTag, CORE_SCHEMA, legacyMapTag, loadAll, mergeTag, omapTag, pairsTag, seqTag, setTag, strTag, timestampTag,
} from "js-yaml";
