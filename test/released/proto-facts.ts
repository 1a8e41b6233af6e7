import protobuf from 'protobufjs';

/**
 * What a proto file promises, a line for each field, value of an enum and method, with all that the
 * other side relies on. Throws when two fields of a message have one number.
 */
export function protoFacts(text: string): string[] {
  const { root } = protobuf.parse(text, { keepCase: true });
  return factsOf(root);
}

function factsOf(parent: protobuf.NamespaceBase): string[] {
  return parent.nestedArray.flatMap((object) => {
    const name = object.fullName.slice(1);
    if (object instanceof protobuf.Type) {
      return [name, ...object.fieldsArray.map((field) => `${name}: ${fieldFact(field)}`)].concat(
        factsOf(object),
      );
    }
    if (object instanceof protobuf.Enum) {
      return Object.entries(object.values).map(([value, id]) => `${name}: ${value} = ${id}`);
    }
    if (object instanceof protobuf.Service) {
      return object.methodsArray.map((method) => `${name}/${methodFact(method)}`);
    }
    return object instanceof protobuf.Namespace ? factsOf(object) : [];
  });
}

function fieldFact(field: protobuf.Field): string {
  const oneof = field.partOf === null ? '' : ` in ${field.partOf.name}`;
  const label = field.repeated ? 'repeated ' : '';
  return `${label}${field.type} ${field.name} = ${field.id}${oneof}`;
}

function methodFact(method: protobuf.Method): string {
  const request = `${method.requestStream === true ? 'stream ' : ''}${method.requestType}`;
  const response = `${method.responseStream === true ? 'stream ' : ''}${method.responseType}`;
  return `${method.name} (${request}) returns (${response})`;
}
