import jakarta.jms.JMSException;
import jakarta.jms.Message;
import jakarta.jms.MessageConsumer;
import jakarta.jms.Session;
import java.lang.reflect.Field;
import java.util.concurrent.TimeUnit;
import org.apache.activemq.artemis.api.core.ActiveMQException;
import org.apache.activemq.artemis.api.core.client.ClientMessage;
import org.apache.activemq.artemis.core.client.impl.ClientConsumerImpl;
import org.apache.activemq.artemis.core.client.impl.ClientConsumerInternal;
import org.apache.activemq.artemis.core.client.impl.ClientSessionInternal;
import org.apache.activemq.artemis.jms.client.ActiveMQSession;
import org.apache.activemq.artemis.utils.collections.PriorityLinkedList;

/**
 * Receives one message without a timeout, and leaves a consumer without a window with no credit.
 *
 * <p>Neither call of the client does both. If {@code receive(timeout)} runs out while a message is on its way, the client grants credit
 * again and gets a second message. {@code receiveNoWait} asks the broker for a marker that says "nothing more", and so is exact. But a
 * marker that follows a message stays in the buffer, and the next rollback turns it into credit. This class removes such markers.
 */
final class Receives {
    /** The client numbers its own markers from 0. */
    private static final long LAST_MARKER = -1;
    private static final long MARKER_TIMEOUT_SECONDS = 30;

    /** Returns null if the broker has no message for the consumer. */
    static Message next(Session session, MessageConsumer consumer) throws JMSException, InterruptedException {
        ClientConsumerInternal core = (ClientConsumerInternal) field(consumer, "consumer");
        long markersBefore = core.getForceDeliveryCount();

        Message message = consumer.receiveNoWait();
        if (message != null && core.getClientWindowSize() == 0 && core.getForceDeliveryCount() > markersBefore) {
            removeMarkers((ActiveMQSession) session, core);
        }
        return message;
    }

    /** Packhorse may omit a marker that would follow a message. Both brokers send one that is requested in a stopped session. */
    private static void removeMarkers(ActiveMQSession session, ClientConsumerInternal consumer) throws JMSException, InterruptedException {
        session.stop();
        try {
            ((ClientSessionInternal) session.getCoreSession()).getSessionContext().forceDelivery(consumer, LAST_MARKER);
        } catch (ActiveMQException error) {
            throw new IllegalStateException("cannot request a marker", error);
        }

        long marker = takeMarker(consumer);
        while (marker != LAST_MARKER) {
            marker = takeMarker(consumer);
        }
        session.start();
    }

    /** Waits for the next marker in the consumer's buffer, and returns its number. */
    private static long takeMarker(ClientConsumerInternal consumer) throws InterruptedException {
        PriorityLinkedList<?> buffer = (PriorityLinkedList<?>) field(consumer, "buffer");
        long deadline = System.nanoTime() + TimeUnit.SECONDS.toNanos(MARKER_TIMEOUT_SECONDS);

        // The client notifies the consumer of each arrival.
        synchronized (consumer) {
            while (buffer.isEmpty() && System.nanoTime() < deadline) {
                TimeUnit.NANOSECONDS.timedWait(consumer, deadline - System.nanoTime());
            }

            ClientMessage next = (ClientMessage) buffer.poll();
            if (next == null || !next.containsProperty(ClientConsumerImpl.FORCED_DELIVERY_MESSAGE)) {
                throw new IllegalStateException("a consumer without credit must get only markers, got " + next);
            }
            return next.getLongProperty(ClientConsumerImpl.FORCED_DELIVERY_MESSAGE);
        }
    }

    private static Object field(Object owner, String name) {
        try {
            Field field = owner.getClass().getDeclaredField(name);
            field.setAccessible(true);
            return field.get(owner);
        } catch (ReflectiveOperationException error) {
            throw new IllegalStateException("this version of the client has no field " + name, error);
        }
    }
}
