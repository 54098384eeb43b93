import jakarta.jms.JMSException;
import java.lang.reflect.Array;
import java.lang.reflect.Field;
import java.lang.reflect.Modifier;
import java.util.HexFormat;
import java.util.Map;
import java.util.Random;
import java.util.Set;
import org.apache.activemq.command.BaseCommand;
import org.apache.activemq.command.DataStructure;
import org.apache.activemq.openwire.OpenWireFormat;
import org.apache.activemq.util.ByteSequence;

/**
 * Fills every command with random values and encodes it with the client's own codec. Each line of output has a frame in
 * hex, followed by the command's numbers, flags and strings as NAME=VALUE.
 */
final class ReferenceFrames {
  private static final int ROUNDS = 20;
  private static final String MESSAGES = "ActiveMQMessage ActiveMQBytesMessage ActiveMQMapMessage ActiveMQObjectMessage "
      + "ActiveMQStreamMessage ActiveMQTextMessage ActiveMQBlobMessage";
  private static final String COMMANDS = MESSAGES + " BrokerInfo ConnectionInfo SessionInfo ConsumerInfo ProducerInfo "
      + "TransactionInfo DestinationInfo RemoveSubscriptionInfo KeepAliveInfo ShutdownInfo RemoveInfo ControlCommand "
      + "FlushCommand ConnectionError ConsumerControl ConnectionControl ProducerAck MessagePull MessageDispatch MessageAck "
      + "Response ExceptionResponse DataArrayResponse IntegerResponse";
  /** The classes to choose from for an abstract type or a field. */
  private static final Map<String, String> CHOICES = Map.of(
      "Message", MESSAGES,
      "ActiveMQDestination", "ActiveMQQueue ActiveMQTopic ActiveMQTempQueue ActiveMQTempTopic",
      "TransactionId", "LocalTransactionId XATransactionId",
      "BooleanExpression", "NetworkBridgeFilter",
      "objectId", "ConnectionId SessionId ConsumerId ProducerId",
      "dataStructure", "DestinationInfo",
      "data", "XATransactionId");
  /** Fields that no client leaves null. */
  private static final Set<String> REQUIRED = Set.of("value", "connectionId", "sessionId", "consumerId", "producerId",
      "messageId", "objectId", "destination", "physicalName", "globalTransactionId", "branchQualifier", "exception", "data");
  private static final Random RANDOM = new Random(1);

  private final StringBuilder values = new StringBuilder();

  static void print() throws Exception {
    for (int version = 10; version <= 12; version++) {
      var format = new OpenWireFormat(version);
      for (String name : COMMANDS.split(" ")) {
        for (int round = 0; round < ROUNDS; round++) {
          var frame = new ReferenceFrames();
          ByteSequence bytes = format.marshal(frame.structure(name, 0));
          System.out.println(HexFormat.of().formatHex(bytes.data, 0, bytes.length) + frame.values);
        }
      }
    }
  }

  private Object structure(String names, int depth) throws ReflectiveOperationException {
    String[] choices = names.split(" ");
    Class<?> type = Class.forName("org.apache.activemq.command." + choices[RANDOM.nextInt(choices.length)]);
    Object structure = type.getConstructor().newInstance();
    // The header of a nested command has no meaning, so the broker does not keep it.
    for (; type != null && (depth == 0 || type != BaseCommand.class); type = type.getSuperclass()) {
      for (Field field : type.getDeclaredFields()) {
        boolean isSet = field.getType().isPrimitive() || REQUIRED.contains(field.getName()) || RANDOM.nextBoolean();
        if (isSet && (field.getModifiers() & (Modifier.STATIC | Modifier.TRANSIENT | Modifier.FINAL)) == 0) {
          field.setAccessible(true);
          field.set(structure, value(field.getType(), field.getName(), depth + 1));
        }
      }
    }
    return structure;
  }

  private Object value(Class<?> type, String name, int depth) throws ReflectiveOperationException {
    String choices = CHOICES.getOrDefault(type == DataStructure.class ? name : type.getSimpleName(), type.getSimpleName());
    return switch (type.getSimpleName()) {
      case "boolean" -> noted(name, RANDOM.nextBoolean());
      case "byte" -> noted(name, (byte) RANDOM.nextInt(name.equals("operationType") ? 2 : 7));
      case "short" -> noted(name, (short) RANDOM.nextInt());
      case "int" -> noted(name, RANDOM.nextInt());
      case "long" -> noted(name, RANDOM.nextLong());
      case "String" -> noted(name, "s" + RANDOM.nextInt(1000)) + (RANDOM.nextBoolean() ? "" : Samples.TEXT + '\0');
      case "byte[]" -> Samples.bytes(RANDOM.nextInt(9));
      case "ByteSequence" -> new ByteSequence(Samples.bytes(RANDOM.nextInt(9)));
      case "Throwable" -> new JMSException(Samples.TEXT);
      case "BooleanExpression" -> structure(choices, depth);
      default -> {
        if (type.isArray()) {
          yield array(type.getComponentType(), name, depth);
        }
        yield DataStructure.class.isAssignableFrom(type) ? structure(choices, depth) : null;
      }
    };
  }

  private Object[] array(Class<?> type, String name, int depth) throws ReflectiveOperationException {
    var items = (Object[]) Array.newInstance(type, depth < 3 ? RANDOM.nextInt(3) : 0);
    for (int i = 0; i < items.length; i++) {
      // The broker's codec decodes the items on demand, so their values are not listed.
      items[i] = new ReferenceFrames().value(type, name, depth);
    }
    return items;
  }

  private Object noted(String name, Object value) {
    // A blob's name is not encoded, and would be compared with that of the destination.
    if (!name.equals("name")) {
      values.append(' ').append(name).append('=').append(value);
    }
    return value;
  }
}
