import jakarta.jms.JMSException;
import jakarta.jms.Message;
import jakarta.jms.MessageConsumer;
import jakarta.jms.Queue;
import jakarta.jms.Session;
import java.util.ArrayList;
import java.util.List;
import java.util.TreeSet;

/**
 * Reads the dead letters of one script from the queue that all scripts share.
 *
 * <p>It takes them in the order of their names, because Artemis leaves the order of simultaneous deaths to chance.
 */
final class DeadLetters {
    static final String QUEUE = "DLQ";

    /** Returns null if the script has no dead letter. */
    static Message takeFirst(Session session, String script) throws JMSException {
        Queue queue = session.createQueue(QUEUE);
        String selector = "script = '" + script + "'";

        TreeSet<String> names = new TreeSet<>();
        for (Message letter : Application.browse(session, queue, selector)) {
            names.add(letter.getStringProperty("name"));
        }
        if (names.isEmpty()) {
            return null;
        }

        try (MessageConsumer consumer = session.createConsumer(queue, selector + " AND name = '" + names.first() + "'")) {
            return consumer.receiveNoWait();
        }
    }

    static List<Message> takeAll(Session session, String script) throws JMSException {
        List<Message> letters = new ArrayList<>();
        for (Message letter = takeFirst(session, script); letter != null; letter = takeFirst(session, script)) {
            letters.add(letter);
        }
        return letters;
    }
}
