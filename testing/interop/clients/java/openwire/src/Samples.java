import static org.junit.Assert.assertEquals;
import static org.junit.Assert.assertTrue;

import jakarta.jms.BytesMessage;
import jakarta.jms.DeliveryMode;
import jakarta.jms.JMSException;
import jakarta.jms.MapMessage;
import jakarta.jms.Message;
import jakarta.jms.MessageConsumer;
import jakarta.jms.MessageEOFException;
import jakarta.jms.MessageProducer;
import jakarta.jms.ObjectMessage;
import jakarta.jms.Session;
import jakarta.jms.StreamMessage;
import jakarta.jms.TextMessage;
import jakarta.jms.Topic;
import java.util.ArrayList;
import java.util.List;
import java.util.Map;
import java.util.Objects;
import java.util.Random;
import java.util.TreeMap;
import java.util.stream.Stream;

/** Messages of every JMS type, empty, small and large, with every header and type of property. */
final class Samples {
  static final String TEXT = "saddle é€🐴";
  private static final int LARGE_BYTES = 1_300_000;
  private static final long TTL_MS = 86_400_000;
  private static final Map<String, Object> PROPERTIES =
      Map.of("z", true, "b", (byte) -1, "s", (short) -2, "i", -3, "l", 1L << 40, "f", 1.5f, "d", 2.5, "t", "saddle é€");

  enum Type { PLAIN, TEXT, BYTES, MAP, STREAM, OBJECT }

  /** A map's body is an array of values whose keys are their indexes. */
  record Sample(Type type, Object body) {}

  static final List<Sample> ALL = List.of(
      new Sample(Type.PLAIN, null),
      new Sample(Type.TEXT, null),
      new Sample(Type.TEXT, ""),
      new Sample(Type.TEXT, TEXT),
      new Sample(Type.TEXT, TEXT + "x".repeat(LARGE_BYTES)),
      new Sample(Type.BYTES, bytes(0)),
      new Sample(Type.BYTES, bytes(300)),
      new Sample(Type.BYTES, bytes(LARGE_BYTES)),
      new Sample(Type.MAP, new Object[0]),
      new Sample(Type.MAP, values("é".repeat(40_000))),
      new Sample(Type.STREAM, new Object[0]),
      new Sample(Type.STREAM, values(TEXT + '\0')),
      new Sample(Type.OBJECT, null),
      new Sample(Type.OBJECT, TEXT));

  static byte[] bytes(int length) {
    var bytes = new byte[length];
    new Random(length).nextBytes(bytes);
    return bytes;
  }

  private static Object[] values(String text) {
    return Stream.concat(new TreeMap<>(PROPERTIES).values().stream(), Stream.of('€', bytes(3), null, text)).toArray();
  }

  /** Returns the message ids. */
  static List<String> send(Session session, String queue) throws JMSException {
    List<String> ids = new ArrayList<>();
    try (MessageProducer producer = session.createProducer(session.createQueue(queue))) {
      for (Sample sample : ALL) {
        Message message = create(session, sample);
        for (var property : PROPERTIES.entrySet()) {
          message.setObjectProperty(property.getKey(), property.getValue());
        }
        message.setJMSType(sample.type.name());
        message.setJMSCorrelationID(TEXT);
        message.setJMSReplyTo(session.createTopic("replies"));
        message.setStringProperty("JMSXGroupID", "group");
        message.setIntProperty("JMSXGroupSeq", 5);
        producer.send(message, DeliveryMode.PERSISTENT, 7, TTL_MS);
        ids.add(message.getJMSMessageID());
      }
    }
    return ids;
  }

  /** Receives what {@link #send} sent, through a selector. Returns the message ids. */
  static List<String> receive(Session session, String queue) throws JMSException {
    List<String> ids = new ArrayList<>();
    String selector = "z AND i = -3 AND t LIKE '%€' AND JMSPriority = 7 AND JMSType <> '' AND JMSXGroupID = 'group'";
    try (MessageConsumer consumer = session.createConsumer(session.createQueue(queue), selector)) {
      for (Sample sample : ALL) {
        Message message = Checks.receive(consumer);
        Sample received = read(message);
        assertEquals(queue, sample.type, received.type);
        assertTrue(queue + ": body of sample " + ids.size(), Objects.deepEquals(sample.body, received.body));
        assertEquals(sample.type.name(), message.getJMSType());
        checkFields(message);
        ids.add(message.getJMSMessageID());
      }
    }
    return ids;
  }

  private static void checkFields(Message message) throws JMSException {
    for (var property : PROPERTIES.entrySet()) {
      assertEquals(property.getValue(), message.getObjectProperty(property.getKey()));
    }
    assertEquals(TEXT, message.getJMSCorrelationID());
    assertEquals("replies", ((Topic) message.getJMSReplyTo()).getTopicName());
    assertEquals("group", message.getStringProperty("JMSXGroupID"));
    assertEquals(5, message.getIntProperty("JMSXGroupSeq"));
    assertEquals(DeliveryMode.PERSISTENT, message.getJMSDeliveryMode());
    assertEquals(7, message.getJMSPriority());
    assertEquals(TTL_MS, message.getJMSExpiration() - message.getJMSTimestamp());
  }

  private static Message create(Session session, Sample sample) throws JMSException {
    return switch (sample.type) {
      case PLAIN -> session.createMessage();
      case TEXT -> session.createTextMessage((String) sample.body);
      case OBJECT -> session.createObjectMessage((String) sample.body);
      case BYTES -> {
        BytesMessage message = session.createBytesMessage();
        message.writeBytes((byte[]) sample.body);
        yield message;
      }
      case MAP -> {
        MapMessage message = session.createMapMessage();
        var values = (Object[]) sample.body;
        for (int i = 0; i < values.length; i++) {
          message.setObject(Integer.toString(i), values[i]);
        }
        yield message;
      }
      case STREAM -> {
        StreamMessage message = session.createStreamMessage();
        for (Object value : (Object[]) sample.body) {
          message.writeObject(value);
        }
        yield message;
      }
    };
  }

  static Sample read(Message message) throws JMSException {
    List<Object> values = new ArrayList<>();
    if (message instanceof TextMessage text) {
      return new Sample(Type.TEXT, text.getText());
    } else if (message instanceof ObjectMessage object) {
      return new Sample(Type.OBJECT, object.getObject());
    } else if (message instanceof BytesMessage bytes) {
      var body = new byte[(int) bytes.getBodyLength()];
      bytes.readBytes(body);
      return new Sample(Type.BYTES, body);
    } else if (message instanceof MapMessage map) {
      while (map.itemExists(Integer.toString(values.size()))) {
        values.add(map.getObject(Integer.toString(values.size())));
      }
      return new Sample(Type.MAP, values.toArray());
    } else if (message instanceof StreamMessage stream) {
      try {
        while (true) {
          values.add(stream.readObject());
        }
      } catch (MessageEOFException end) {
        return new Sample(Type.STREAM, values.toArray());
      }
    }
    return new Sample(Type.PLAIN, null);
  }
}
